package workloadtrial

import (
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// settleTime is how long a pod must be ready on a changed node. Without a readiness probe, one that crashes at once
	// is ready for a moment. The declared requests reach it meanwhile.
	settleTime = 10 * time.Second
	// crashTime is how long a pod may crash while it starts, for example until its database answers. If it crashes again
	// after that without having recovered, it keeps crashing.
	crashTime = time.Minute
)

// verdict is a row of the table, with the first row last.
type verdict int

const (
	works     verdict = iota
	undecided         // it does not work for another or an unknown reason
	failed            // it fails on a changed node, and on no unchanged one
	displaced         // it is down because a node is drained or restarting
)

// finding is the verdict on one member of the baseline.
type finding struct {
	verdict         verdict
	name, namespace string
	// reason is why it does not work, and pod is the pod that this names, if any.
	reason string
	pod    pod
	// isDown means that it serves no client.
	isDown bool
	// suspect is complete only if the verdict is failed.
	suspect rollout.Suspect
}

// judgeDisplacement reports whether a workload is down because a node is drained or restarting.
func judgeDisplacement(w workloads.Workload, pods []pod) (_ finding, isDisplaced bool) {
	i := slices.IndexFunc(pods, func(p pod) bool { return p.state == podDisplaced })
	if i < 0 || slices.ContainsFunc(pods, pod.serves) {
		return finding{}, false
	}
	return finding{name: w.String(), suspect: rollout.Suspect{Key: w.Version}}.withPod(displaced, pods[i]), true
}

// judgeWorkload returns the verdict on a member that is not displaced. before is its entry in the baseline.
func (r *rule) judgeWorkload(c cluster, w workloads.Workload, pods []pod, before int) finding {
	for i, p := range pods {
		if p.state == podWorking && p.node.state == nodeChanged && r.timer("ready", p.UID).elapsed < settleTime {
			pods[i].state = podSettling
		}
	}
	f := finding{
		name: w.String(), namespace: w.Namespace, isDown: !slices.ContainsFunc(pods, pod.serves),
		suspect: rollout.Suspect{Key: w.Version, Pods: before, Node: c.changed},
	}

	// A pod that an autoscaler has added may take its time, or fit nowhere. It must not crash.
	isShort := count(pods, podWorking) < before
	isReplacedByChange := w.IsAddon && c.hasNewAddons
	needsEveryPod := isShort || (isReplacedByChange && w.IsUpdating)
	var worst, worstFailed pod
	var failsWithoutChange bool
	for _, p := range pods {
		isDaemonOnChangedNode := w.Kind == "DaemonSet" && p.node.state == nodeChanged // the node may have been offline before
		isNeeded := needsEveryPod || isDaemonOnChangedNode
		isProblem := p.state >= podCannotPull || (p.state >= podSettling && isNeeded)
		if !isProblem {
			continue
		}
		worst = worse(worst, p)
		hasChange := p.node.state == nodeChanged || p.Node == "" || isReplacedByChange
		if !hasChange {
			failsWithoutChange = failsWithoutChange || p.state == podCrashing || p.state == podUnready
		} else if r.hasFailed(p, isReplacedByChange) {
			worstFailed = worse(worstFailed, p)
		}
	}
	hasAllNodes := !c.hasLease && c.lost == ""
	mayBlameChange := c.changed != "" && !failsWithoutChange
	switch {
	case worstFailed.state != podLeftOut && mayBlameChange:
		if f.suspect.IsLocal = worstFailed.node.state == nodeChanged && !isReplacedByChange; f.suspect.IsLocal {
			f.suspect.Node = worstFailed.node.id
		}
		if worstFailed.state == podCrashing {
			f.suspect.RecoveryTime = worstFailed.Crash.RecoveryTime()
		}
		return f.withPod(failed, worstFailed)
	case worst.state != podLeftOut:
		return f.withPod(undecided, worst)
	case count(pods, podDisplaced) > 0: // a StatefulSet creates no further pod until that one is ready
		return f
	case isShort && len(pods) < w.Wanted:
		f.reason = fmt.Sprintf("%d of its %d pods exist", len(pods), w.Wanted)
	case isReplacedByChange && w.NotReady != "" && hasAllNodes:
		f.reason = w.NotReady
	default:
		return f
	}
	f.verdict = undecided
	if r.timer("incomplete", w.Version).elapsed >= r.deadline && mayBlameChange {
		f.verdict = failed
	}
	return f
}

func worse(a, b pod) pod {
	if b.state > a.state {
		return b
	}
	return a
}

func (f finding) withPod(v verdict, p pod) finding {
	f.verdict = v
	f.pod = p
	f.reason = p.problem()
	return f
}

// hasFailed reports whether a pod keeps crashing, or has been unready for the deadline. A failed pull says nothing about
// the node, so it counts only if the change has chosen the pod's image.
func (r *rule) hasFailed(p pod, isReplacedByChange bool) bool {
	if p.state == podLost || (p.state == podCannotPull && !isReplacedByChange) {
		return false
	}
	keepsCrashing := false
	if p.state == podCrashing {
		t := r.timer("crashing", p.UID)
		if t.elapsed < crashTime {
			t.lastExcusedCrash = p.Crash.At
		}
		keepsCrashing = !p.Crash.At.Equal(t.lastExcusedCrash)
	}
	return keepsCrashing || (p.NotReady != "" && r.timer("unready", p.UID).elapsed >= r.deadline)
}

// judgeRequest returns the verdict on a declared request. One whose pods are displaced is left to their workload.
func (r *rule) judgeRequest(c cluster, q checks.Exchange) finding {
	f := finding{
		name: q.Name, namespace: q.Backend.Namespace, isDown: !q.Problem.IsZero(),
		suspect: rollout.Suspect{Key: q.Version, Node: c.changed},
	}
	failingOn := slices.DeleteFunc(slices.Clone(q.FailingOn), func(name string) bool {
		return c.nodes[name].state != nodeChanged && c.nodes[name].state != nodeUnchanged
	})
	failsWithoutChange := slices.ContainsFunc(failingOn, func(name string) bool { return c.nodes[name].state == nodeUnchanged })
	if f.isDown {
		f.verdict = undecided
		f.reason = q.Problem.Clause()
	}
	switch {
	case !f.isDown:
	case len(failingOn) > 0 && !failsWithoutChange:
		f.suspect.IsLocal = true
		f.suspect.Node = c.nodes[failingOn[0]].id
	case len(failingOn) == 0 && c.hasLease: // the way to its pods may lead through that node
		f.verdict = works
		return f
	case failsWithoutChange, c.lost != "", c.changed == "", q.HasOwnCause():
		return f
	}
	t := r.timer("failing", q.Version)
	step := t.step
	if t.failing == 0 { // it is unknown when since the previous observation the failure began
		step = min(step, busyInterval)
	}
	if t.failing.Advance(f.isDown, step) {
		f.verdict = failed
	} else if !f.isDown && t.failing > 0 {
		f.verdict = undecided
		f.reason = "it has only just succeeded again"
	}
	return f
}

// workingPods returns how many pods of a workload work, and whether it belongs in a baseline that is recorded now.
func workingPods(w workloads.Workload, pods []pod) (working int, isMember bool) {
	for _, p := range pods {
		switch {
		case p.state == podWorking, p.state == podCrashing && p.serves() && p.Crash.IsIsolated():
			working++
		case p.state == podCrashing, p.state == podCannotPull, p.state == podUnready && !p.IsNew:
			return 0, false
		}
	}
	if w.IsExempt || w.IsUpdating || w.NotReady != "" {
		return 0, false
	}
	isAbsentAddon := w.IsAddon && w.Wanted == 0 // the change may bring it
	return working, working > 0 || isAbsentAddon
}

// lastWorkingNode returns the ID of the only node with working pods of a workload, if that node has yet to make the change
// and a replica on another node crashes or cannot pull. The pods of a DaemonSet do not replace each other, and a
// Deployment whose update is stuck recreates a pod from the template that works.
func lastWorkingNode(w workloads.Workload, pods []pod) (id string, replica pod) {
	var last node
	for _, p := range pods {
		if p.state != podWorking {
			continue
		}
		if last.id != "" && last.id != p.node.id {
			return "", pod{}
		}
		last = p.node
	}
	i := slices.IndexFunc(pods, func(p pod) bool { return p.state >= podCannotPull && p.node.id != last.id })
	isUpdateStuck := w.Kind == "Deployment" && w.IsUpdating
	needsNoProtection := w.Kind == "DaemonSet" || isUpdateStuck
	if i < 0 || last.state != nodeUnchanged || needsNoProtection {
		return "", pod{}
	}
	return last.id, pods[i]
}
