package soak

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/muster-edge/muster/e2e/soak/judge"
)

// pair is a release with the site's secret for it.
type pair struct{ version, reference, paymentKey string }

// pairChange is a kind of change to the application. Each has a new payment key.
type pairChange struct {
	// command is what the tills of a new release run. Without it, only the values change.
	command string
	// typo is appended to the payment key.
	typo  string
	isBad bool
}

func (c pairChange) list(s *soak, _ context.Context) ([]fault, error) {
	return []fault{{inject: func(ctx context.Context, lift *undoStack) error { return s.changePair(ctx, c, lift) }}}, nil
}

func (s *soak) nextPair(ctx context.Context, c pairChange) (pair, error) {
	s.pairs++
	next := s.goodPair
	next.paymentKey = fmt.Sprintf("key-%d%s", s.pairs, c.typo)
	if c.command == "" {
		return next, nil
	}
	next.version = fmt.Sprintf("v%d", s.pairs)
	ref, err := s.publish(ctx, next.version, c.command)
	if err != nil {
		return next, fmt.Errorf("publish %s: %w", next.version, err)
	}
	next.reference = ref.Name()
	return next, nil
}

// applyPair applies a pair from the fleet directory, and waits for the verdict.
func (s *soak) applyPair(ctx context.Context, p pair) error {
	config := fmt.Sprintf(siteConfig, p.reference, p.version, p.paymentKey, min(s.size, 2))
	if err := s.write("fleet/sites/"+siteName+".yaml", config); err != nil {
		return err
	}
	if out, err := s.laptop(ctx, "fleet", "apply", "--yes"); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	s.logf("  the site runs %s with %s", p.version, p.paymentKey)
	return nil
}

func (s *soak) installApplication(ctx context.Context) (err error) {
	if s.goodPair, err = s.nextPair(ctx, pairChange{command: "till"}); err != nil {
		return err
	}
	s.paymentKeys.Store(&[]string{s.goodPair.paymentKey})
	return s.applyPair(ctx, s.goodPair)
}

// changePair applies a change, and records what Muster's verdict on it was worth.
func (s *soak) changePair(ctx context.Context, c pairChange, lift *undoStack) error {
	next, err := s.nextPair(ctx, c)
	if err != nil {
		return err
	}
	s.paymentKeys.Store(&[]string{s.goodPair.paymentKey, next.paymentKey})
	failure := s.applyPair(ctx, next)
	result := judge.Change{At: time.Now(), IsBad: c.isBad, IsDone: failure == nil}
	if !result.IsDone {
		if !s.hasRolledBack(ctx) {
			return failure
		}
		s.logf("  rolled back: %v", failure)
	}
	if result.IsDone && !c.isBad {
		s.goodPair = next
	} else {
		lift.push(func(ctx context.Context) error { return s.applyPair(ctx, s.goodPair) })
	}
	s.paymentKeys.Store(&[]string{s.goodPair.paymentKey})
	result.Err = s.sellAcrossRestart(ctx)
	s.journal.record(func(o *judge.Observations) { o.Changes = append(o.Changes, result) })
	return nil
}

func (s *soak) hasRolledBack(ctx context.Context) bool {
	var status struct {
		State       string
		Application struct{ State string }
	}
	err := s.query(ctx, &status, "--site", siteName, "rollout", "status")
	return err == nil && status.State == "halted" && status.Application.State == "installed"
}

// salesPerCheck is enough to reach every till.
const salesPerCheck = 10

// sellAcrossRestart requires sales from the pods that run, and from new ones, which read the Secret again.
func (s *soak) sellAcrossRestart(ctx context.Context) error {
	sell := func(ctx context.Context) error {
		for range salesPerCheck {
			if _, err := s.callTill(ctx, http.MethodPut, "/sales/0"); err != nil {
				return err
			}
		}
		return nil
	}
	if err := poll(ctx, 3*saleTimeout, sell); err != nil { // a replaced pod may still be stopping
		return fmt.Errorf("before a restart: %w", err)
	}
	if _, err := s.kubectl(ctx, "delete", "pods", "--all", "--namespace", "shop"); err != nil {
		return fmt.Errorf("restart the pods: %w", err)
	}
	if err := poll(ctx, judge.ReportDeadline, sell); err != nil {
		return fmt.Errorf("after a restart: %w", err)
	}
	return nil
}
