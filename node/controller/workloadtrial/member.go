package workloadtrial

import (
	"fmt"
	"slices"
	"time"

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
	// isDown means that it serves no client, and isStalled that it has not worked for stallTime.
	isDown, isStalled bool
	// suspect is complete only if the verdict is failed.
	suspect rollout.Suspect
}

// displacement reports whether a workload is down because a node is drained or restarting.
func (w workload) displacement() (_ finding, isDisplaced bool) {
	i := slices.IndexFunc(w.pods, func(p pod) bool { return p.state == podDisplaced })
	if i < 0 || w.serves() {
		return finding{}, false
	}
	return finding{name: w.String(), suspect: rollout.Suspect{Key: w.Version}}.withPod(displaced, w.pods[i]), true
}

// evidence is what one pod of a member says about the change.
type evidence int

const (
	noProblem          evidence = iota // it works, or its workload can do without it
	inDoubt                            // it does not work, but has not failed
	failsWithChange                    // it has failed where the change applies
	failsWithoutChange                 // it crashes or is unready on an unchanged node
)

// evidenceOf classifies a pod. isShort means that fewer pods of its workload work than in the baseline.
func (r *rule) evidenceOf(w workload, p pod, isShort bool) evidence {
	hasChange := p.node.state == nodeChanged || p.Node == "" || w.isReplaced
	switch {
	case p.state < podSettling:
		return noProblem
	case p.state < podCannotPull && !isShort && !w.requires(p): // one that an autoscaler has added may be slow, or fit nowhere
		return noProblem
	case hasChange && r.hasFailed(w, p):
		return failsWithChange
	case !hasChange && (p.state == podCrashing || p.state == podUnready):
		return failsWithoutChange
	}
	return inDoubt
}

// requires reports whether a pod must work even if as many others do as in the baseline.
func (w workload) requires(p pod) bool {
	isDaemonOnChangedNode := w.Kind == "DaemonSet" && p.node.state == nodeChanged // the node may have been offline before
	return isDaemonOnChangedNode || (w.isReplaced && w.IsUpdating)
}

// assessWorkload returns the verdict on a member that has no [workload.displacement]. before is its entry in the baseline.
func (r *rule) assessWorkload(c cluster, w workload, before int) finding {
	w.pods = slices.Clone(w.pods) // only this verdict waits for pods to settle
	for i, p := range w.pods {
		if p.state == podWorking && p.node.state == nodeChanged && r.timer("ready", p.UID).elapsed < settleTime {
			w.pods[i].state = podSettling
		}
	}
	isShort := w.count(podWorking) < before
	pods := map[evidence][]pod{}
	for _, p := range w.pods {
		e := r.evidenceOf(w, p, isShort)
		pods[e] = append(pods[e], p)
	}
	problems := slices.Concat(pods[failsWithChange], pods[failsWithoutChange], pods[inDoubt])
	hasAllNodes := !c.hasLease && c.lost == ""

	f := finding{
		name: w.String(), namespace: w.Namespace, isDown: !w.serves(),
		suspect: rollout.Suspect{Key: w.Version, Pods: before, Node: c.changed},
	}
	switch {
	case w.HasOnlyClaims(): // its owner may have suspended it, so it never fails
		f.reason = "it has claims, but no pod"
		f.verdict = undecided
		if c.hasLease {
			f.verdict = displaced
		}
		return f
	case len(pods[failsWithChange]) > 0 && len(pods[failsWithoutChange]) == 0 && c.changed != "":
		return f.withFailedPod(w, worst(pods[failsWithChange]))
	case len(problems) > 0:
		return f.withPod(undecided, worst(problems))
	case w.count(podDisplaced) > 0: // a StatefulSet creates no further pod until that one is ready
		return f
	case isShort && len(w.pods) < w.Wanted:
		f.reason = fmt.Sprintf("%d of its %d pods exist", len(w.pods), w.Wanted)
	case w.isReplaced && w.NotReady != "" && hasAllNodes:
		f.reason = w.NotReady
	default:
		return f
	}
	f.verdict = undecided
	if r.timer("incomplete", w.Version).elapsed >= r.deadline && c.changed != "" {
		f.verdict = failed
	}
	return f
}

func (f finding) withFailedPod(w workload, p pod) finding {
	if p.node.state == nodeChanged && !w.isReplaced {
		f.suspect.IsLocal = true
		f.suspect.Node = p.node.id
	}
	if p.state == podCrashing {
		f.suspect.RecoveryTime = p.Crash.RecoveryTime()
	}
	return f.withPod(failed, p)
}

func (f finding) withPod(v verdict, p pod) finding {
	f.verdict = v
	f.pod = p
	f.reason = p.problem()
	return f
}

// hasFailed reports whether a pod keeps crashing, or has been unready for the deadline. A failed pull says nothing about
// the node, so it counts only if the change has chosen the pod's image.
func (r *rule) hasFailed(w workload, p pod) bool {
	if p.state == podLost || (p.state == podCannotPull && !w.isReplaced) {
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

// assessRequest returns the verdict on a declared request. One whose pods are displaced is left to their workload.
func (r *rule) assessRequest(c cluster, q checks.Exchange) finding {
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
func (w workload) workingPods() (working int, isMember bool) {
	for _, p := range w.pods {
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
func (w workload) lastWorkingNode() (id string, replica pod) {
	var last node
	for _, p := range w.pods {
		if p.state != podWorking {
			continue
		}
		if last.id != "" && last.id != p.node.id {
			return "", pod{}
		}
		last = p.node
	}
	i := slices.IndexFunc(w.pods, func(p pod) bool { return p.state >= podCannotPull && p.node.id != last.id })
	isUpdateStuck := w.Kind == "Deployment" && w.IsUpdating
	needsNoProtection := w.Kind == "DaemonSet" || isUpdateStuck
	if i < 0 || last.state != nodeUnchanged || needsNoProtection {
		return "", pod{}
	}
	return last.id, w.pods[i]
}
