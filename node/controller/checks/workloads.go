package checks

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
)

// Workloads lists the Deployments, StatefulSets and DaemonSets, whoever installed them. It is
// not a check: the cluster's owner may well have a broken workload in a healthy site.
type Workloads struct {
	Cluster interface {
		ListWorkloads(context.Context) ([]workloads.Workload, error)
	}

	last atomic.Pointer[timed[[]api.Workload]]
}

// Reconcile implements [controller.Reconciler].
func (w *Workloads) Reconcile(ctx context.Context, _ *site.Snapshot) (controller.Result, error) {
	all, err := w.Cluster.ListWorkloads(ctx)
	if err != nil {
		return controller.Result{}, nil //nolint:nilerr // the list expires, and the checks report an outage of the API server
	}
	found := timed[[]api.Workload]{at: time.Now()}
	for _, o := range all {
		found.value = append(found.value, api.Workload{
			Kind: o.Kind, Namespace: o.Namespace, Name: o.Name, Ready: o.Available, Wanted: o.Wanted,
		})
	}
	w.last.Store(&found)
	return controller.Result{}, nil
}

// Unavailable returns those of [Workloads.All] that lack available pods.
func (w *Workloads) Unavailable() []api.Workload {
	return slices.DeleteFunc(slices.Clone(w.All()), func(o api.Workload) bool { return o.Ready >= o.Wanted })
}

// All returns the last list, unless it has expired. w may be nil.
func (w *Workloads) All() []api.Workload {
	if w == nil {
		return nil
	}
	if last := w.last.Load(); last != nil && time.Since(last.at) < health.SuccessLifetime {
		return last.value
	}
	return nil
}
