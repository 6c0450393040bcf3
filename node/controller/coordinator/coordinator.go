package coordinator

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles/planner"
)

// Coordinator runs the planner while this node coordinates the site, and makes its decisions.
type Coordinator struct {
	Ledger site.Proposer
	Event  func(kind, what, reason string)
	Log    *slog.Logger

	office time.Time    // of the last look
	plan   atomic.Value // the last one, a planner.Plan
}

// Waiting is what the plan waits for; nothing on a node that does not coordinate.
func (c *Coordinator) Waiting() []planner.WaitReason {
	plan, _ := c.plan.Load().(planner.Plan)
	return plan.Waiting
}

// Run plans once.
func (c *Coordinator) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	began := !s.LeaderSince.IsZero() && !s.LeaderSince.Equal(c.office)
	c.office = s.LeaderSince
	if s.LeaderSince.IsZero() {
		c.plan.Store(planner.Plan{})
		return nil, nil
	}
	if began {
		c.Event("coordinator", "this node coordinates the site", "")
	}
	plan := planner.Next(s.Input(time.Now()))
	c.plan.Store(plan)
	decisions := plan.FirstBatch(s.State)
	if len(decisions) == 0 {
		return nil, nil
	}
	txn, err := site.Transaction(s.View, decisions)
	if err != nil {
		return nil, err
	}
	said := make([]string, len(decisions))
	for i, d := range decisions {
		said[i] = s.State.Describe(d)
	}
	_, err = c.Ledger.Propose(ctx, txn)
	if errors.Is(err, ledger.ErrConflict) {
		// Somebody else was faster; the change that comes of it wakes us again.
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("decide %s: %w", strings.Join(said, "; "), err)
	}
	site.LogDecisions(c.Log, c.Event, "decision", said...)
	return nil, nil
}
