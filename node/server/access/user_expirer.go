package access

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// UserExpirer counts down how long the site answers its operators, while this node leads, and takes out whose time is
// over.
type UserExpirer struct {
	Ledger site.Proposer
	Event  func(kind, what, reason string)

	leaderSince time.Time     // since when this node has led
	counted     time.Duration // of the time since then
}

// Run decides once for each step that has passed, for all operators together.
func (x *UserExpirer) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	if !x.leaderSince.Equal(s.LeaderSince) {
		x.leaderSince, x.counted = s.LeaderSince, 0
	}
	if !s.IsCoordinator() {
		return nil, nil
	}
	steps := int((time.Since(s.LeaderSince) - x.counted) / roles.UserTTLStep)
	if steps < 1 {
		return nil, nil
	}
	var txn decisions.Txn
	var expired []string
	for _, e := range s.View.List(roles.PrefixUser) {
		user, err := roles.Decode[roles.User](e)
		if err != nil {
			return nil, err
		}
		txn = txn.If(e.Key, e.Index)
		if user.Value.TTLSteps -= steps; user.Value.TTLSteps < 1 {
			txn, expired = txn.Delete(e.Key), append(expired, user.Value.Name)
			continue
		}
		value, err := user.Encode()
		if err != nil {
			return nil, err
		}
		txn = txn.Set(e.Key, value)
	}
	if len(txn.Ops) > 0 {
		_, err := x.Ledger.Propose(ctx, txn)
		if errors.Is(err, ledger.ErrConflict) {
			return nil, nil // somebody was let in or taken out, which wakes this node again
		}
		if err != nil {
			return nil, fmt.Errorf("count down how long operators stay: %w", err)
		}
	}
	x.counted += time.Duration(steps) * roles.UserTTLStep
	for _, name := range expired {
		x.Event("operator", name+" is an operator no more", "the time that was given is over")
	}
	return nil, nil
}
