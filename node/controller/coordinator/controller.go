package coordinator

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles/planner"
)

// Controller assigns addresses, names and roles, and replaces lost masters. It commits the decisions of the role planner,
// and reports what that waits for. Its state lasts for one term; see [controller.PerTerm].
type Controller struct {
	controller.Env

	announced bool
}

// Reconcile implements [controller.Reconciler].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !c.announced {
		c.announced = true
		c.Event("coordinator", "this node became the coordinator", "it was elected the ledger's Raft leader")
	}
	plan := planner.Next(s.Input(time.Now()))
	result := controller.Result{Conditions: plan.Waiting}
	decisions := plan.FirstBatch(s.State)
	if len(decisions) == 0 {
		return result, nil
	}
	txn, err := site.Transaction(s.View, decisions)
	if err != nil {
		return result, err
	}
	descriptions := make([]string, len(decisions))
	for i, d := range decisions {
		descriptions[i] = s.State.Describe(d)
	}
	_, err = c.Ledger.Propose(ctx, txn)
	if errors.Is(err, ledger.ErrConflict) {
		// A concurrent proposal won. Its change triggers another run.
		return result, nil
	}
	if err != nil {
		return result, fmt.Errorf("commit %s: %w", strings.Join(descriptions, "; "), err)
	}
	site.LogDecisions(c.Log, c.Event, "decision", descriptions...)
	return result, nil
}
