package checks

import (
	"cmp"
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
)

// K3s is the local K3s; k3s.Distro implements it.
type K3s interface{ State() k3s.State }

// Kubernetes passes if the driver has recently seen the Node Ready with a current Lease. Each renewal of that is a write
// through the API server to the datastore.
type Kubernetes struct{ K3s K3s }

// Probe implements [Probe].
func (p Kubernetes) Probe(_ context.Context, s *site.Snapshot) health.Result {
	switch state := p.K3s.State(); {
	case !s.State.Policy.Kubernetes:
		return health.NotApplicable()
	case !state.Unready.IsZero():
		return health.ResultOf(state.Unready)
	case !state.NodeReady, time.Since(state.LeaseSeenAt) >= health.Interval:
		return health.Result{}
	}
	return health.ResultOf()
}

// Addons passes if K3s's own add-ons are deployed and ready. Only the coordinator probes them.
type Addons struct {
	K3s     K3s
	Cluster interface {
		ObserveAddons(context.Context) ([]workloads.Object, error)
	}
}

// Probe implements [Probe].
func (p Addons) Probe(ctx context.Context, s *site.Snapshot) health.Result {
	if !s.State.Policy.Kubernetes || !s.IsCoordinator() {
		return health.NotApplicable()
	}
	if state := p.K3s.State(); !state.Serving || !state.PodsReported {
		return health.Result{}
	}
	objects, err := p.Cluster.ObserveAddons(ctx)
	if err != nil {
		return health.ResultOf(condition.K3sStatusUnknown.New("error", err).About(string(s.Self)))
	}
	r := health.ResultOf()
	for _, o := range objects {
		if o.NotReady != "" {
			reason := cmp.Or(o.UnreadyPod().NotReady, o.NotReady)
			r.Fail(o.Name, condition.AddonUnhealthy.New("object", o.Kind+" "+o.Name, "reason", reason))
		}
	}
	return r
}

// PodNetwork passes if a pod on this node reaches cluster DNS through its Service.
type PodNetwork struct {
	K3s     K3s
	Network *k3s.PodNetwork
}

// Probe implements [Probe].
func (p PodNetwork) Probe(ctx context.Context, s *site.Snapshot) health.Result {
	if !s.State.Policy.Kubernetes {
		return health.NotApplicable()
	}
	role := k3s.Agent
	if s.IsMaster() {
		role = k3s.Server
	}
	hasStarted := p.K3s.State().KubeletWorks()
	switch problem, applies := p.Network.Probe(ctx, role, s.State.Names[s.Self]); {
	case applies:
		return health.ResultOf(problem)
	case hasStarted:
		return health.NotApplicable()
	}
	return health.Result{}
}
