package coordinator

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles/planner"
)

// Controller runs the planner while this node coordinates the site, and makes its decisions.
type Controller struct {
	Ledger site.Proposer
	Event  func(kind, what, reason string)
	Log    *slog.Logger

	leaderSince time.Time    // of the last look
	plan        atomic.Value // the last one, a planner.Plan
}

// Waiting is what the plan waits for; nothing on a node that does not coordinate.
func (c *Controller) Waiting() condition.List {
	plan, _ := c.plan.Load().(planner.Plan)
	return plan.Waiting
}

// Run plans once.
func (c *Controller) Run(ctx context.Context, s *site.Snapshot) ([]string, error) {
	newTerm := s.IsCoordinator() && !s.LeaderSince.Equal(c.leaderSince)
	c.leaderSince = s.LeaderSince
	if !s.IsCoordinator() {
		c.plan.Store(planner.Plan{})
		return nil, nil
	}
	if newTerm {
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
	descriptions := make([]string, len(decisions))
	for i, d := range decisions {
		descriptions[i] = s.State.Describe(d)
	}
	_, err = c.Ledger.Propose(ctx, txn)
	if errors.Is(err, ledger.ErrConflict) {
		// Somebody else was faster; the change that comes of it wakes us again.
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("decide %s: %w", strings.Join(descriptions, "; "), err)
	}
	site.LogDecisions(c.Log, c.Event, "decision", descriptions...)
	return nil, nil
}
