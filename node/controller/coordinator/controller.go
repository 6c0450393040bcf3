package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/planner"
)

// Controller assigns addresses, names and roles, and replaces lost masters. It commits the decisions of the role planner,
// and reports what that waits for. Its state lasts for one term; see [controller.PerTerm].
type Controller struct {
	controller.Env

	Cluster StorageLister
	// HasTable means that this node's configuration has a table of nodes. MasterTaints are its taints for masters.
	HasTable     bool
	MasterTaints []flags.Taint

	announced bool
}

// Reconcile implements [controller.Reconciler].
func (c *Controller) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if !c.announced {
		c.announced = true
		c.Event("coordinator", "this node became the coordinator", "it was elected the ledger's Raft leader")
	}
	if c.HasTable && s.View.IndexOf(roles.KeySettings) == 0 && slices.Contains(s.State.FoundingMasters, s.Self) {
		return controller.Result{}, nil // this node is about to commit the table, which names the founders
	}
	in := s.Input(time.Now())
	for _, taint := range c.MasterTaints {
		in.MasterTaints = append(in.MasterTaints, taint.String())
	}
	plan := Plan(ctx, s, in, c.Cluster)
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

// StorageLister lists the storage that depends on the names of nodes; *admin.Cluster implements it.
type StorageLister interface {
	Bindings(ctx context.Context, ignored []admin.Claim) (map[string]string, error)
}

// Plan runs the role planner on a master. It asks Kubernetes only if a name depends on the answer. Volumes that an
// admin has given up bind no name.
func Plan(ctx context.Context, s *site.Snapshot, in roles.Input, cluster StorageLister) planner.Plan {
	plan := planner.Next(in)
	if !plan.NeedsBindings || !ownsCluster(s) {
		return plan
	}
	var givenUp []admin.Claim
	for _, lost := range roles.All[roles.LostVolumes](s.View, roles.PrefixVolumes) {
		for _, claim := range lost.Claims {
			givenUp = append(givenUp, admin.Claim(claim))
		}
	}
	ctx, cancel := context.WithTimeout(ctx, VolumeListTimeout)
	defer cancel()
	in.Bindings, _ = cluster.Bindings(ctx, givenUp) // the plan reports that they are unknown
	return planner.Next(in)
}
