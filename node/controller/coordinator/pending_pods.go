package coordinator

import (
	"context"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
)

// pendingPodsInterval is the time between two checks for pending pods. Each makes two requests to the local API server.
const pendingPodsInterval = time.Minute

// PendingPodMonitor reports why pods do not start, if the cause is in the cluster and not in the pods.
type PendingPodMonitor struct {
	Cluster interface {
		DiagnosePendingPods(context.Context) (condition.List, error)
	}

	lastCheck time.Time
	causes    condition.List
}

// Reconcile implements [controller.Reconciler].
func (p *PendingPodMonitor) Reconcile(ctx context.Context, _ *site.Snapshot) (controller.Result, error) {
	if time.Since(p.lastCheck) < pendingPodsInterval {
		return controller.Result{Conditions: p.causes}, nil
	}
	causes, err := p.Cluster.DiagnosePendingPods(ctx)
	p.lastCheck = time.Now() // also after an error, so that a busy API server is not queried again at once
	if err == nil {
		p.causes = causes
	}
	return controller.Result{Conditions: p.causes}, err
}
