package failover

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// ErrNodeAlive is wrapped by the errors of a [Fencer] for a node that shows a sign of life.
var ErrNodeAlive = errors.New("the node may be running")

// Fencer declares nodes out of service, on any master. It can prove that a node is running, but not that it is off: a
// partitioned node looks the same. The user must confirm that.
type Fencer struct {
	Cluster Cluster
	Probe   Probe
}

// Check returns the stateful pods that [Fencer.Fence] would release from a node, or an error if it would refuse.
func (f Fencer) Check(ctx context.Context, s *site.Snapshot, id roles.NodeID) ([]string, error) {
	if s.IsOnline(id) {
		return nil, fmt.Errorf("%w: its agent is online", ErrNodeAlive)
	}
	if f.Probe(ctx, s.EtcdHost(id)) {
		return nil, fmt.Errorf("%w: it answers on its kubelet's port", ErrNodeAlive)
	}
	status, err := f.Cluster.NodeStatus(ctx, s.State.Names[id])
	if err != nil {
		return nil, err
	}
	if !status.Unreachable {
		return nil, fmt.Errorf("%w: %w", ErrNodeAlive, admin.ErrNodeReporting)
	}
	return f.Cluster.StrandedPods(ctx, s.State.Names[id])
}

// Fence taints a node as out of service, and returns the stateful pods that this releases. The [Controller] removes the
// taint when the node returns.
func (f Fencer) Fence(ctx context.Context, s *site.Snapshot, id roles.NodeID) ([]string, error) {
	pods, err := f.Check(ctx, s, id)
	if err != nil {
		return nil, err
	}
	err = f.Cluster.SetOutOfService(ctx, s.State.Names[id])
	if errors.Is(err, admin.ErrNodeReporting) {
		err = fmt.Errorf("%w: %w", ErrNodeAlive, err)
	}
	return pods, err
}

const (
	// returnInterval is the time between two checks for nodes that are out of service.
	returnInterval = 10 * time.Second
	// returnWindow is how long the checks continue without a reason. It covers a command that is still running on
	// another master when the node returns.
	returnWindow = time.Minute
)

// returnWatch returns nodes to service. It asks Kubernetes only while a Node may have the taint.
type returnWatch struct {
	until, checkedAt time.Time
	conditions       condition.List
}

// arm notes that a Node may have the taint.
func (w *returnWatch) arm() { w.until = time.Now().Add(returnWindow) }

func (w *returnWatch) isArmed() bool { return time.Now().Before(w.until) }

func (w *returnWatch) reconcile(ctx context.Context, env controller.Env, cluster Cluster) condition.List {
	if !w.isArmed() || time.Since(w.checkedAt) < returnInterval {
		return w.conditions
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	returned, remaining, err := cluster.ReturnToService(ctx)
	w.checkedAt = time.Now()
	w.conditions = nil
	if err != nil {
		env.Log.Debug("cannot check for nodes that are out of service", "error", err)
	}
	if err != nil || len(remaining) > 0 {
		w.arm()
	}
	for _, name := range returned {
		env.Event("failover", name+" is back in service", "it is Ready and its stateful pods are gone")
	}
	for _, name := range remaining {
		w.conditions = append(w.conditions, condition.NodeOutOfService.New("name", name))
	}
	return w.conditions
}
