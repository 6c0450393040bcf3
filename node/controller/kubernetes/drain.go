package kubernetes

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/kubeapi"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// dnsReadyTimeout bounds a master's wait for cluster DNS, from the start of the drain. DNS may be down anyway.
const dnsReadyTimeout = time.Minute

// budgetCheckTimeout is how long a drain must have failed, or the API server been down, for that to be the outcome. It
// is also how long a node that cannot evict tries to learn its budgets.
const budgetCheckTimeout = 30 * time.Second

// maxListedPods is how many pods a condition names.
const maxListedPods = 5

// Drainer drains and uncordons nodes; *admin.Cluster implements it.
type Drainer interface {
	Drain(ctx context.Context, role k3s.Role, node string, state *admin.DrainState) (leaving []string, err error)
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
}

// Drain cordons the node, evicts its pods and returns what it waits for. The drain is over when the pods are gone, have
// no other node to go to, or have had their time. The caller decides about those that remain in state.Protected. In a
// site of one node it does nothing, because no wait could open a budget. It ends early if the API server stays down.
//
// With state.MustSucceed, it never ends early, and a drain that keeps failing returns [condition.DrainFailed] after its
// timeout. It is then over only if the API server is down, because the reboot may be what repairs Kubernetes.
func (d *NodeDrainer) Drain(ctx context.Context, s *site.Snapshot, state *admin.DrainState) condition.Condition {
	if !s.State.Policy.Kubernetes || len(s.State.ActiveMembers()) == 1 {
		return condition.Condition{}
	}
	timeout := s.Settings.DrainTimeout.Limit()
	if state.Start.IsZero() { // the second half of the timeout is left for the last replicas to terminate
		state.Start = time.Now()
		state.Patience = timeout / 2
	}
	state.CanEvict = d.K3s.State().Running && (state.CanEvict || hasOtherReadyNode(s))
	d.uncordoned.Store(false)
	role := k3sRole(s.State.Roles[s.Self])
	if s.State.RoleGenerations[s.Self].IsPending() {
		role = k3s.Agent // a promoted worker has no server's credentials yet
	}
	leaving, err := d.Cluster.Drain(ctx, role, s.State.KubernetesName(s.Self), state)
	elapsed, limit := time.Since(state.Start), timeout
	if state.WasBlocked { // a pod that is released or overridden at the timeout has yet to terminate
		limit += timeout
	}
	isEvicting := state.CanEvict && elapsed < limit
	isDown := errors.Is(err, kubeapi.ErrNotReady)
	if err == nil {
		state.SucceededAt = time.Now()
	}
	if !isDown {
		state.ReadyAt = time.Now()
	}
	isNewFailure := time.Since(state.SucceededAt) < budgetCheckTimeout
	isNewOutage := isDown && time.Since(state.ReadyAt) < budgetCheckTimeout
	mayBeTransient := state.MustSucceed && (isNewFailure || isNewOutage)
	isRetrying := isEvicting || elapsed < budgetCheckTimeout || mayBeTransient
	isLastingOutage := isDown && !isNewOutage && elapsed >= budgetCheckTimeout
	switch {
	case isLastingOutage && !state.MustSucceed:
		return condition.Condition{}
	case err != nil && isRetrying:
		return condition.TypeRestartPending.Pending("The node's pods could not be evicted: {error}.",
			"error", sanitize.Line(err.Error()))
	case err != nil && state.MustSucceed && !isDown:
		return condition.DrainFailed.New("error", sanitize.Line(err.Error()))
	case len(leaving) > 0 && isEvicting:
		return condition.TypeRestartPending.Pending(
			"The node is draining (timeout: {timeout}). Pods left: {count}, including {pods}.",
			"count", len(leaving), "pods", leaving[:min(len(leaving), maxListedPods)], "timeout", limit)
	case len(state.Protected) > 0 && elapsed < timeout:
		return condition.DrainAwaitsBudget.New("pod", state.Protected[0].Name, "budget", state.Protected[0].Budget)
	}
	// The evicted pod may have been the only CoreDNS pod. Its replacement needs an API server to become ready, and this
	// master may run the only one, so wait before rebooting.
	if isEvicting && role == k3s.Server && elapsed < dnsReadyTimeout {
		if starting, err := d.Cluster.DNSStarting(ctx); starting || err != nil {
			return condition.TypeRestartPending.Pending("The drain is waiting until cluster DNS is ready on another node.")
		}
	}
	return condition.Condition{}
}

func hasOtherReadyNode(s *site.Snapshot) bool {
	for id := range s.State.Roles {
		if f, alive := s.LiveFacts(id); id != s.Self && alive && f.Kubernetes.NodeReady {
			return true
		}
	}
	return false
}

// Uncordon undoes a drain, including one from a previous agent process or boot. A node that is leaving the cluster
// stays cordoned.
func (d *NodeDrainer) Uncordon(ctx context.Context, s *site.Snapshot) error {
	if s.State.Replacement.Stops(s.Self) || s.State.RoleGenerations[s.Self].IsPending() {
		return nil
	}
	if d.uncordoned.Load() || !s.State.Policy.Kubernetes || !d.K3s.State().KubeletWorks() {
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
	isMaster := s.State.Policy.Kubernetes && s.IsMaster()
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
