package coordinator

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// maxAddonInterval is the time between two checks of CoreDNS in a site that does not change.
const maxAddonInterval = 10 * time.Minute

// AddonReplicas keeps cluster DNS on two nodes. It leaves Traefik alone: each replica can read all Secrets, and each
// change to its chart runs a job with cluster-admin rights.
type AddonReplicas struct {
	K3s     K3s
	Cluster interface {
		ReplicateCoreDNS(ctx context.Context, rebalance bool) error
	}

	checks recheck
}

// Info implements [controller.Controller].
func (*AddonReplicas) Info() controller.Info {
	return controller.Info{
		Name: "addon-replicas", Scope: controller.Coordinator, Period: 5 * time.Second,
		Description: "Runs CoreDNS on two nodes, unless a user has scaled or replaced it.",
	}
}

// Reconcile implements [controller.Controller].
func (a *AddonReplicas) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	if !s.State.Policy.Kubernetes || !a.K3s.State().Serving {
		a.checks = recheck{}
		return nil, nil
	}
	if !a.checks.isDue(s, maxAddonInterval) {
		return nil, nil
	}
	return nil, a.Cluster.ReplicateCoreDNS(ctx, !a.checks.shape.restarting)
}
