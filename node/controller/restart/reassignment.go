package restart

import (
	"context"
	"sync/atomic"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// reassignment is the [Handler] for a planned change of the node's name or role. The role planner makes the change once
// the lease has started.
type reassignment struct{ isDue atomic.Bool }

// Request implements [Handler]. The node's pods stop as in a reboot, so it prepares as for one.
func (r *reassignment) Request() Request {
	if !r.isDue.Load() {
		return Request{}
	}
	subject := rollout.Subject{Kind: rollout.KindReassignment}
	return Request{RestartRequest: rollout.RestartRequest{Subject: subject}, Reboots: true}
}

// Prepare implements [Handler].
func (*reassignment) Prepare(context.Context, *site.Snapshot, rollout.Lease) (condition.Condition, error) {
	return condition.Condition{}, nil
}

// Apply implements [Handler]. It waits, and so keeps the cordon, until the node has rejoined the cluster or the planner
// has withdrawn the change.
func (r *reassignment) Apply(_ context.Context, s *site.Snapshot, _ rollout.Lease) (Scope, error) {
	own, _ := s.Facts(s.Self)
	isChanging := r.isDue.Load() || s.State.Replacement.Stops(s.Self) || s.State.RoleGenerations[s.Self].IsPending()
	if isChanging || (s.State.Policy.Kubernetes && !own.Kubernetes.HasJoined()) {
		return ScopeNone, errOutdated
	}
	return ScopeNone, nil
}

// Settled implements [Handler].
func (*reassignment) Settled() bool { return true }
