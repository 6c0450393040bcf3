package workloadtrial

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/roles/rollout"
)

// conclude returns what an observation after the rollback shows about the suspect, or zero while that is open. trial has
// only the suspect as its member.
//
// The rollback has cured the suspect if it starts to work where it failed, with no sign of the fault, and keeps working for
// as long as it needs to recover from it. Anything else quarantines nothing.
func (r *rule) conclude(c cluster, trial rollout.Trial, suspect rollout.Suspect, o observation) condition.Condition {
	r.begin(o)
	inconclusive := func(reason string) condition.Condition { return condition.RollbackInconclusive.New("reason", reason) }
	if o.err != nil {
		if r.timer("unreadable", nil).elapsed >= stallTime {
			return inconclusive(o.err.Error())
		}
		return condition.Condition{}
	}
	c.hasNewAddons = true // the rollback has replaced them too
	all := c.classify(o.workloads)
	var f finding
	if findings := r.assessMembers(c, trial, all, o.requests); len(findings) > 0 {
		f = findings[0] // it is used only while no node has a lease, and then the suspect's is the only one
	}
	pods, failingOn, isFound := find(all, o.requests, suspect.Key)
	hasFault := f.pod.state >= podCannotPull || len(failingOn) > 0
	worksOnNode := slices.ContainsFunc(pods, func(p pod) bool { return p.node.id == suspect.Node && p.state == podWorking })
	switch {
	case !isFound:
		return inconclusive("its owner has changed, exempted or removed it")
	case c.changed != "" && (!suspect.IsLocal || c.hasChange(suspect.Node)):
		return inconclusive("not every node could roll back")
	case c.hasLease:
		return condition.Condition{}
	case f.verdict != works && (hasFault || r.timer("waiting", nil).elapsed >= stallTime):
		return inconclusive("it does not work with the previous image either: " + f.reason)
	case f.verdict != works:
		return condition.Condition{}
	case suspect.IsLocal && !worksOnNode:
		return inconclusive("it worked again, but only on other nodes")
	case r.timer("working", nil).elapsed < max(suspect.RecoveryTime, settleTime):
		return condition.Condition{}
	}
	return condition.RollbackCuredWorkload.New()
}

// find returns the pods of the workload with this key, or those behind the request and the nodes on which they fail it.
func find(all []workload, requests []checks.Exchange, key uint32) (pods []pod, failingOn []string, isFound bool) {
	keys := []uint32{key}
	if i := slices.IndexFunc(requests, func(q checks.Exchange) bool { return q.Version == key }); i >= 0 {
		keys = requests[i].Workloads
		failingOn = requests[i].FailingOn
		isFound = true
	}
	for _, w := range all {
		isExemptSuspect := w.Version == key && w.IsExempt
		if slices.Contains(keys, w.Version) && w.Wanted > 0 && !isExemptSuspect {
			pods = append(pods, w.pods...)
			isFound = true
		}
	}
	return pods, failingOn, isFound
}

func (c cluster) hasChange(id string) bool {
	for _, n := range c.nodes {
		if n.id == id {
			return n.state == nodeChanged
		}
	}
	return false
}
