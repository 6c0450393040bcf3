package coordinator

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// Kubernetes takes a while to follow a change in the site, so the add-ons are checked repeatedly after one. The
// interval doubles from minAddonInterval to maxAddonInterval.
const (
	minAddonInterval = 4 * time.Second
	maxAddonInterval = 10 * time.Minute
)

// largeSite is a number of nodes beyond which one more or fewer rarely affects the placement of two replicas.
const largeSite = 8

// AddonReplicas keeps cluster DNS on two nodes. It leaves Traefik alone: each replica can read all Secrets, and each
// change to its chart runs a job with cluster-admin rights.
type AddonReplicas struct {
	K3s     K3s
	Cluster interface {
		ReplicateCoreDNS(ctx context.Context, rebalance bool) error
	}

	shape     siteShape
	interval  time.Duration
	nextCheck time.Time
}

// siteShape is what the placement of the add-ons depends on, as far as Muster knows without asking Kubernetes.
type siteShape struct {
	term         time.Time
	nodes, ready int
	restarting   bool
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
		a.shape = siteShape{}
		return nil, nil
	}
	if shape := shapeOf(s); shape != a.shape {
		a.shape, a.interval, a.nextCheck = shape, minAddonInterval, time.Time{}
	}
	if time.Now().Before(a.nextCheck) {
		return nil, nil
	}
	a.nextCheck, a.interval = time.Now().Add(a.interval), min(2*a.interval, maxAddonInterval)
	return nil, a.Cluster.ReplicateCoreDNS(ctx, !a.shape.restarting)
}

func shapeOf(s *site.Snapshot) siteShape {
	shape := siteShape{
		term: s.LeaderSince, nodes: min(len(s.State.Roles), largeSite), restarting: len(s.RolloutState.Leases) > 0,
	}
	for id := range s.State.Roles {
		if f, alive := s.LiveFacts(id); alive && f.Kubernetes.NodeReady {
			shape.ready = min(shape.ready+1, largeSite)
		}
	}
	return shape
}
