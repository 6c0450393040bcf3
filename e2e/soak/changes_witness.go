package soak

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/muster-edge/muster/roles"
)

// changeWitness moves the tiebreaker of two masters from the fleet's relay to a second witness, or back.
func (s *soak) changeWitness(context.Context) ([]fault, error) {
	if s.masters() != 2 {
		return nil, nil
	}
	return change(func(ctx context.Context) error {
		if err := s.ensureSecondWitness(ctx); err != nil {
			return fmt.Errorf("start a second witness: %w", err)
		}
		config, err := os.ReadFile(s.path(siteFile))
		if err != nil {
			return err
		}
		setting := "p2p.witness: " + s.witness + "\n"
		edited, wasSet := strings.CutSuffix(string(config), setting)
		if !wasSet {
			edited += setting
		}
		if err := s.write(siteFile, edited); err != nil {
			return err
		}
		if out, err := s.laptop(ctx, "fleet", "apply", "--yes", "--commit", "Change the witness"); err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return s.waitForTiebreaker(ctx, s.installed[0], func(t *roles.Tiebreaker) bool {
			return t.Joined && t.IsStoredOn(s.witness) != wasSet
		})
	}), nil
}

func (s *soak) ensureSecondWitness(ctx context.Context) error {
	if s.witness != "" {
		return nil
	}
	out, err := s.laptop(ctx, "relay", "add", "w2", witnessAddr, "-o", "json")
	if err != nil {
		return err
	}
	var added struct{ Witness string }
	if err := json.Unmarshal(out, &added); err != nil {
		return err
	}
	s.witness = added.Witness
	return s.serveRelay(ctx, "w2", "--listen", witnessAddr)
}
