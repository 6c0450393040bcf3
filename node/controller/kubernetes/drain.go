package kubernetes

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// dnsReadyTimeout bounds a master's wait for cluster DNS, from the start of the drain. DNS may be down anyway.
const dnsReadyTimeout = time.Minute

// maxListedPods is how many pods a condition names.
const maxListedPods = 5

// Drainer drains and uncordons nodes; *admin.Cluster implements it.
type Drainer interface {
	Cordon(ctx context.Context, role k3s.Role, node string) ([]admin.ProtectedPod, error)
	Drain(ctx context.Context, role k3s.Role, node string, state *admin.DrainState) (left []string, err error)
	DNSStarting(ctx context.Context) (bool, error)
	Uncordon(ctx context.Context, role k3s.Role, node string) error
	ReplicasStarting(ctx context.Context, node string) (bool, error)
}

// NodeDrainer drains this node before it reboots or is replaced, and uncordons it afterwards.
type NodeDrainer struct {
	Cluster Drainer
	K3s     K3s
	// uncordoned is false at first, because the previous agent may have left the node cordoned.
	uncordoned atomic.Bool

	mu    sync.Mutex
	state admin.DrainState
}

// Cordon cordons the node, and returns the pods that a PodDisruptionBudget protects. In a site of one node it does
// nothing, because no wait could open a budget.
func (d *NodeDrainer) Cordon(ctx context.Context, s *site.Snapshot) ([]admin.ProtectedPod, error) {
	if !s.State.Policy.Kubernetes || len(s.State.ActiveMembers()) == 1 {
		return nil, nil
	}
	if !d.K3s.State().Running { // its pods may be
		return nil, errors.New("K3s is not running")
	}
	d.uncordoned.Store(false)
	return d.Cluster.Cordon(ctx, k3sRole(s.State.Roles[s.Self]), s.State.Names[s.Self])
}

// Drain cordons the node, evicts its pods and returns what it waits for. The drain is over when the pods are gone, have
// no other node to go to, or the timeout has passed since *startedAt, which the first call sets.
func (d *NodeDrainer) Drain(ctx context.Context, s *site.Snapshot, startedAt *time.Time) condition.Condition {
	if !s.State.Policy.Kubernetes || !d.K3s.State().Running {
		return condition.Condition{}
	}
	if startedAt.IsZero() {
		if !hasOtherReadyNode(s) {
			return condition.Condition{}
		}
		*startedAt = time.Now()
	}
	timeout := s.Settings.DrainTimeout.Limit()
	if time.Since(*startedAt) >= timeout {
		return condition.Condition{}
	}
	d.uncordoned.Store(false)
	left, err := d.step(ctx, s, *startedAt, timeout)
	switch {
	case err != nil:
		return condition.DrainFailed.New("error", sanitize.Line(err.Error()))
	case len(left) > 0:
		return condition.Draining.New("count", len(left), "pods", left[:min(len(left), maxListedPods)], "timeout", timeout)
	}
	// The evicted pod may have been the only CoreDNS pod. Its replacement needs an API server to become ready, and this
	// master may run the only one, so wait before rebooting.
	if s.State.Roles[s.Self].IsMaster() && time.Since(*startedAt) < dnsReadyTimeout {
		if starting, err := d.Cluster.DNSStarting(ctx); err == nil && starting {
			return condition.DrainAwaitsDNS.New()
		}
	}
	return condition.Condition{}
}

// step protects Services for half of the timeout. The other half is left for their last pods to terminate.
func (d *NodeDrainer) step(
	ctx context.Context, s *site.Snapshot, start time.Time, timeout time.Duration,
) (left []string, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.state.Start.Equal(start) {
		d.state = admin.DrainState{Start: start, Patience: timeout / 2}
	}
	return d.Cluster.Drain(ctx, k3sRole(s.State.Roles[s.Self]), s.State.Names[s.Self], &d.state)
}

func hasOtherReadyNode(s *site.Snapshot) bool {
	for id := range s.State.Roles {
		if f, alive := s.LiveFacts(id); id != s.Self && alive && f.Kubernetes.NodeReady {
			return true
		}
	}
	return false
}

// Uncordon undoes a drain, including one from a previous agent process or boot. A master that is being replaced stays
// cordoned.
func (d *NodeDrainer) Uncordon(ctx context.Context, s *site.Snapshot) error {
	if s.State.Replacement.Stops(s.Self) {
		return nil
	}
	if d.uncordoned.Load() || !s.State.Policy.Kubernetes || !d.K3s.State().NodeReady {
		return nil
	}
	d.uncordoned.Store(true) // first, because another controller may drain at the same time
	err := d.Cluster.Uncordon(ctx, k3sRole(s.State.Roles[s.Self]), s.State.Names[s.Self])
	if err != nil {
		d.uncordoned.Store(false)
	}
	return err
}

// ReplicasStarting reports whether the pods of this node's local volumes are not known to be ready yet. It is false on
// a worker, which may not read volumes, and in a site of one node, where no other restart follows.
func (d *NodeDrainer) ReplicasStarting(ctx context.Context, s *site.Snapshot) bool {
	isMaster := s.State.Policy.Kubernetes && s.State.Roles[s.Self].IsMaster()
	if !isMaster || len(s.State.ActiveMembers()) == 1 {
		return false
	}
	starting, err := d.Cluster.ReplicasStarting(ctx, s.State.Names[s.Self])
	return starting || err != nil
}

func k3sRole(role roles.Role) k3s.Role {
	if role.IsMaster() {
		return k3s.Server
	}
	return k3s.Agent
}
