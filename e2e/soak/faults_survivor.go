package soak

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/roles"
)

// leaveLoneSurvivor keeps one of two masters off until the other needs no witness. It then cuts the uplink and
// power-cycles the survivor, which must sell again by itself.
func (s *soak) leaveLoneSurvivor(ctx context.Context) ([]fault, error) {
	if s.size != 2 {
		return nil, nil
	}
	uplink, err := s.cutUplink(ctx)
	if err != nil {
		return nil, err
	}
	faults, err := s.onEachMember(ctx, anyMember, func(ctx context.Context, lost member, lift *undoStack) error {
		survivor := s.installed[1-slices.Index(s.installed, lost.Name)]
		lift.push(s.startAll)
		if err := s.Kill(ctx, lost.Name); err != nil {
			return err
		}
		isGone := func(t *roles.Tiebreaker) bool { return !t.IsAssigned() }
		if err := s.waitForTiebreaker(ctx, survivor, isGone); err != nil {
			return err
		}
		if err := errors.Join(uplink[0].inject(ctx, lift), s.Restart(ctx, survivor)); err != nil {
			return err
		}
		return s.waitForSale(ctx)
	})
	for i := range faults {
		faults[i].blocks = s.machines()
	}
	return faults, err
}

// waitForTiebreaker waits until a machine's record of the tiebreaker matches.
func (s *soak) waitForTiebreaker(ctx context.Context, machine string, matches func(*roles.Tiebreaker) bool) error {
	return poll(ctx, changeTimeout, func(ctx context.Context) error {
		var rows []struct{ Value roles.Tiebreaker }
		if err := s.runJSON(ctx, machine, &rows, "site", "ledger", roles.KeyTiebreaker, "-o", "json"); err != nil {
			return err
		}
		if len(rows) != 1 || !matches(&rows[0].Value) {
			return fmt.Errorf("the tiebreaker is still %+v", rows)
		}
		return nil
	})
}

func (s *soak) waitForSale(ctx context.Context) error {
	start := time.Now()
	return poll(ctx, changeTimeout, func(context.Context) error {
		sales := s.journal.snapshot().Sales
		last := sales[len(sales)-1]
		if last.At.Before(start) {
			return errors.New("no sale was attempted")
		}
		return last.Err
	})
}
