package workloadtrial

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/roles/rollout"
)

type nodeState int

const (
	nodeLeftOut    nodeState = iota // it is no member, or is offline and either was so before the change or is on hold
	nodeUnchanged                   // it is online without the change
	nodeChanged                     // it is online with the change
	nodeRestarting                  // it has begun a restart under a lease, and is not healthy yet
	nodeLost                        // it has gone offline during the change, without a lease
)

type node struct {
	id    string
	state nodeState
	// hasLease means that it is being drained or restarting.
	hasLease bool
	bootedAt time.Time // on the node's clock
}

// cluster is the state of the nodes during a trial.
type cluster struct {
	nodes map[string]node // by their names in Kubernetes
	// changed and lost are the IDs of one node in that state, or "".
	changed, lost string
	// hasLease means that one of the nodes has.
	hasLease bool
	// hasShrunk means that a node that was online before the change has been removed, or is offline and on hold.
	hasShrunk bool
	// hasNewAddons means that a master has the change, and so has applied its add-ons and manifests to all nodes.
	hasNewAddons bool
}

// newCluster classifies the nodes. boots is by ID.
func newCluster(in rollout.Input, trial rollout.Trial, boots map[string]time.Time) cluster {
	c := cluster{nodes: map[string]node{}}
	remaining := 0
	for _, m := range in.Machines {
		state := stateOf(in, trial, m)
		lease := in.State.Leases[m.ID]
		isDraining := lease.Fence != 0 && !lease.Started
		n := node{id: m.ID, state: state, hasLease: isDraining || state == nodeRestarting, bootedAt: boots[m.ID]}
		c.nodes[m.Name] = n
		c.hasLease = c.hasLease || n.hasLease
		if state != nodeLeftOut && trial.WasOnline(m.ID) {
			remaining++
		}
		switch state {
		case nodeChanged:
			c.changed = cmp.Or(c.changed, m.ID)
			c.hasNewAddons = c.hasNewAddons || (m.Master && !trial.IsLate)
		case nodeLost:
			c.lost = cmp.Or(c.lost, m.ID)
		}
	}
	c.hasShrunk = remaining < len(trial.Online)
	return c
}

func stateOf(in rollout.Input, trial rollout.Trial, m *rollout.Machine) nodeState {
	lease := in.State.Leases[m.ID]
	hasProvedItLongAgo := trial.IsLate && lease.Fence == 0 && m.ID != trial.LastNode
	hasChange := in.HasChange(trial, m) && !hasProvedItLongAgo
	isHealthy := m.Alive && m.HealthyFor > 0
	hasReturned := isHealthy && (hasChange || m.CompletedFence == lease.Fence)
	switch {
	case !m.Alive && in.IsHeld(m.ID):
		return nodeLeftOut
	case lease.Started && !hasReturned:
		return nodeRestarting
	case !m.Alive && trial.WasOnline(m.ID):
		return nodeLost
	case !m.Alive:
		return nodeLeftOut
	case hasChange:
		return nodeChanged
	}
	return nodeUnchanged
}

// podState is ordered by how well it explains why a workload does not work, with the best explanation last.
type podState int

const (
	podLeftOut       podState = iota // it is on a node that is left out, or may need one
	podWorking                       // it is ready, and has recovered from any crash
	podDisplaced                     // it waits for a node that is drained or restarting
	podSettling                      // it has only just become ready on a changed node; see settleTime
	podUnschedulable                 // it fits nowhere, although all nodes are there
	podUnready                       // it is starting, or fails its readiness probe
	podLost                          // it is on a lost node, or may need one
	podCannotPull                    // a container's image is missing
	podCrashing                      // it has crashed since its node started, and has not recovered
)

// pod is a pod with its state.
type pod struct {
	workloads.Pod

	state podState
	node  node
}

// workload is a workload with the states of its pods.
type workload struct {
	workloads.Workload

	pods []pod
	// isReplaced marks an add-on that the change has applied to all nodes.
	isReplaced bool
}

// hasInterchangeablePods reports whether one pod of a workload can stand in for another. Those of a StatefulSet or an
// operator may be shards or a primary, and are replaced only once they have terminated.
func (w workload) hasInterchangeablePods() bool {
	return w.Kind == "Deployment" || w.Kind == "ReplicaSet" || w.Kind == "DaemonSet"
}

// serves reports whether one of its pods gets requests now.
func (w workload) serves() bool { return slices.ContainsFunc(w.pods, pod.serves) }

// classify gives each pod its state. It omits a terminating one, unless its node delays its replacement.
func (c cluster) classify(observed []workloads.Workload) (all []workload) {
	for _, o := range observed {
		w := workload{Workload: o, isReplaced: o.IsAddon && c.hasNewAddons}
		for _, p := range o.Pods {
			n := c.nodes[p.Node]
			isAway := n.hasLease || n.state == nodeLost || n.state == nodeLeftOut
			if !p.Terminating || (isAway && !w.hasInterchangeablePods()) {
				w.pods = append(w.pods, pod{Pod: p, state: c.stateOf(p, n), node: n})
			}
		}
		all = append(all, w)
	}
	return all
}

func (c cluster) stateOf(p workloads.Pod, n node) podState {
	switch {
	case p.IsUnschedulable:
		return c.stateWithoutNode()
	case p.Node == "": // the scheduler has yet to see it
		return podUnready
	case n.state == nodeLeftOut:
		return podLeftOut
	case n.state == nodeRestarting, n.hasLease && p.Terminating:
		return podDisplaced
	case n.state == nodeLost:
		return podLost
	case p.LacksImage:
		return podCannotPull
	case p.Crash.At.After(n.bootedAt):
		return podCrashing
	case p.NotReady != "":
		return podUnready
	}
	return podWorking
}

// stateWithoutNode returns the state of a pod that the scheduler cannot place. It may need any node that is missing.
func (c cluster) stateWithoutNode() podState {
	switch {
	case c.hasLease:
		return podDisplaced
	case c.lost != "":
		return podLost
	case c.hasShrunk:
		return podLeftOut
	}
	return podUnschedulable
}

// serves reports whether the pod gets requests now.
func (p pod) serves() bool {
	isOnline := p.node.state == nodeChanged || p.node.state == nodeUnchanged
	return isOnline && p.NotReady == "" && !p.Terminating
}

// problem describes a pod that does not work.
func (p pod) problem() string {
	reason := p.NotReady
	switch p.state {
	case podSettling:
		reason = "it has only just become ready"
	case podDisplaced:
		reason = "it waits for a node that is drained or restarting"
	case podLost:
		reason = "a node is unreachable"
	case podCrashing:
		reason = "it has crashed (last exit: " + p.LastExit + ")"
	}
	return "pod " + p.Name + ": " + reason
}

// count returns the number of its pods in a state.
func (w workload) count(state podState) (n int) {
	for _, p := range w.pods {
		if p.state == state {
			n++
		}
	}
	return n
}

// worst returns the first pod with the highest state. pods must not be empty.
func worst(pods []pod) pod {
	return slices.MaxFunc(pods, func(a, b pod) int { return cmp.Compare(a.state, b.state) })
}
