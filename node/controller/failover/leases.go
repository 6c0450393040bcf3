package failover

import (
	"context"
	"sync"
	"time"

	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// LeaseWatcher watches the Leases that the kubelets renew. When a node falls silent, a master then already knows how long
// ago its kubelet last renewed, without trusting the node's clock.
type LeaseWatcher struct {
	controller.Env

	K3s     interface{ State() k3s.State }
	Cluster interface {
		WatchLeases(ctx context.Context, observe func(node string, renewedAt time.Time)) error
	}

	mu     sync.Mutex
	leases map[string]lease
}

// lease is what a master has seen of a node's Lease.
type lease struct {
	renewTime time.Time // by the node's clock
	seenAt    time.Time // when this master first saw renewTime
	isRenewal bool      // it had seen another renewTime before
}

// Reconcile implements [controller.Reconciler]. Each run lasts as long as one watch. A failure only delays evictions,
// because the [Controller] also reads the Lease of a silent node.
func (w *LeaseWatcher) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if s.State.Policy.FailoverAfter <= 0 || s.IsSingleNode() {
		return controller.Result{}, nil
	}
	if w.K3s.State().Running {
		if err := w.Cluster.WatchLeases(ctx, w.observe); err != nil {
			w.Log.Debug("cannot watch the Leases", "error", err)
		}
	}
	return controller.Result{Next: time.Second}, nil
}

// observe records the renewal time that a node's Lease has now.
func (w *LeaseWatcher) observe(node string, renewTime time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.leases == nil {
		w.leases = map[string]lease{}
	}
	if last, known := w.leases[node]; !known || !last.renewTime.Equal(renewTime) {
		w.leases[node] = lease{renewTime: renewTime, seenAt: time.Now(), isRenewal: known}
	}
}

// get returns the zero value for a Lease that has not been seen.
func (w *LeaseWatcher) get(node string) lease {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.leases[node]
}
