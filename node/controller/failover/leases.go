package failover

import (
	"context"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// LeaseWatcher follows the nodes' Leases on a master. When a node falls silent, the master then already knows how long
// ago its kubelet last renewed, without trusting the node's clock.
type LeaseWatcher struct {
	controller.Env

	K3s     interface{ State() k3s.State }
	Cluster interface {
		WatchLeases(ctx context.Context, observe func(node string, renewedAt time.Time)) error
	}

	isEnabled bool

	mu     sync.Mutex
	leases map[string]lease
}

// lease is what a master has seen of a node's Lease.
type lease struct {
	renewTime time.Time // by the node's clock
	seenAt    time.Time // when this master first saw renewTime
	isRenewal bool      // it had seen another renewTime before
}

// Info implements [controller.Controller].
func (*LeaseWatcher) Info() controller.Info {
	return controller.Info{
		Name: "node-leases", Scope: controller.Member, Period: time.Minute,
		Description: "On masters, watches the Leases that the kubelets renew.",
	}
}

// IsPolling implements [controller.Poller].
func (w *LeaseWatcher) IsPolling() bool { return w.isEnabled }

// Reconcile implements [controller.Controller]. Each run lasts as long as one watch. A failure only delays evictions,
// because the [Controller] also reads the Lease of a silent node.
func (w *LeaseWatcher) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	w.isEnabled = isMaster(s) && s.State.Policy.FailoverAfter > 0 && !s.IsSingleNode()
	if w.isEnabled && w.K3s.State().Running {
		if err := w.Cluster.WatchLeases(ctx, w.observe); err != nil {
			w.Log.Debug("cannot watch the Leases", "error", err)
		}
	}
	return nil, nil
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
