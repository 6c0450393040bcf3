package planner

import (
	"fmt"
	"time"

	"github.com/muster-edge/muster/roles"
)

// masterSlot is a master's place, as the site sees who holds it. Its methods say whether the cluster can do without that
// master, and who would follow. Nobody holds a place that is open.
type masterSlot struct {
	roles.Input
	holder roles.NodeID
}

// lossTimeout is for how long a master must be seen dead before its place is given on.
func lossTimeout(s roles.State) time.Duration {
	if s.IsFormed() {
		return s.Policy.ReplaceAfter
	}
	return min(FormationGracePeriod, s.Policy.ReplaceAfter)
}

// assessLoss returns the replacement of a master that is lost, or else why a dead one is not replaced now: "" for one that is
// alive, and where somebody else says so.
func (p masterSlot) assessLoss() (*roles.Replacement, string) {
	dead, after := p.DeadFor(p.holder), lossTimeout(p.State)
	if dead == 0 {
		return nil, ""
	}
	h, name := p.Health[p.holder], p.State.DisplayName(p.holder)
	successor, survivor := p.successor(), p.survivor(false)
	reason := ""
	switch {
	case h.Conflict:
		// planAddress says so.
	case p.State.Policy.MasterCount() == 1 || !p.State.Policy.HA:
		reason = "it is the only master: nothing takes its place by itself; power it on, or found the site anew"
	case h.HoldsLease:
		reason = fmt.Sprintf("it has restarted and is not back yet; if it never will be, `muster node replace %s --yes` gives its place on", name)
	case p.State.Epoch != nil && p.State.Epoch.Init == p.holder && p.State.CAHash() == "":
		// superviseInit has its say first.
	case !p.State.Policy.DynamicRoles && successor == "":
		reason = fmt.Sprintf(
			"it is dead; it would be replaced after %s, but %s, and p2p.dynamic_roles: false only reports",
			after, p.noSuccessorReason())
	case !p.State.Policy.DynamicRoles:
		reason = fmt.Sprintf("it is dead; %s would take its place after %s, but p2p.dynamic_roles: false only reports: `muster node replace %s --yes` does it",
			p.State.DisplayName(successor), after, name)
	case p.restartingPeer() != "":
		reason = fmt.Sprintf("it is dead, and is not replaced while %s restarts", p.State.DisplayName(p.restartingPeer()))
	case dead < after:
		reason = fmt.Sprintf("it has been dead for %s: power it on, or its place goes to another node after %s", wholeSeconds(dead), after)
	case survivor == "" && p.otherVoter(true) != "" && p.ledgerQuorumBlocker() == "":
		reason = fmt.Sprintf("it and %s were all of etcd, which stores nothing while one is missing: power it on, or `muster node remove %s --yes` lets the other go on alone",
			p.State.DisplayName(p.otherVoter(true)), name)
	case p.etcdBlocker() != "":
		reason = "it is not replaced: " + p.etcdBlocker()
	case p.removalBlocker(false) != "":
		reason = "it is not replaced: " + p.removalBlocker(false)
	case successor == "" && survivor == "":
		reason = "it is dead, and " + p.noSuccessorReason()
	default:
		return &roles.Replacement{
			Old: p.holder, EtcdMember: h.EtcdMember, Survivor: survivor, Successor: successor, Step: roles.StepRemove,
			Reason: fmt.Sprintf("dead for %s", after),
		}, ""
	}
	return nil, reason
}

// isReplacementDue tells whether the place would be given on now if no replacement were open.
func (p masterSlot) isReplacementDue() bool {
	if request, requested := p.State.Requests[p.holder]; requested && RefusalReason(p.Input, p.holder, request) == "" {
		return !p.isWaitingForTiebreaker()
	}
	lost, _ := p.assessLoss()
	return lost != nil
}

// restartingPeer returns another master that is away for a restart, "" if there is none. One that is away for longer than
// that may take holds nobody up.
func (p masterSlot) restartingPeer() roles.NodeID {
	for _, other := range slotHolders(p.State) {
		if other != p.holder && p.Health[other].HoldsLease && p.DeadFor(other) < lossTimeout(p.State) {
			return other
		}
	}
	return ""
}

const reasonNoEtcdQuorum = "etcd has no majority: bring another master back; if none will be, `muster ledger recover` on one with good data says what to do"

// etcdBlocker says why etcd's view does not allow to call a master dead (history S13), or "".
func (p masterSlot) etcdBlocker() string {
	h, after := p.Health[p.holder], lossTimeout(p.State)
	switch {
	case !p.State.HasEtcd() || h.EtcdMember == "":
		return "" // it never was one, or was removed already and died before it came back
	case p.survivor(false) != "":
		return ""
	case !h.EtcdDead && !isEtcdServing(p.Input):
		return reasonNoEtcdQuorum
	case !h.EtcdDead:
		return "etcd on another master still reaches it, or has not said"
	case min(h.EtcdDeadFor, p.ObservedFor) < after && p.State.IsFormed():
		return fmt.Sprintf("etcd on all other live masters has called it dead for %s, and must for %s",
			wholeSeconds(min(h.EtcdDeadFor, p.ObservedFor)), after)
	}
	return ""
}

// ledgerQuorumBlocker says that the masters can decide nothing with the holder, or nothing without it; "" if they can.
func (p masterSlot) ledgerQuorumBlocker() string {
	masters, tiebreaker := slotHolders(p.State), p.State.TiebreakerVotes()
	others, all := tiebreaker, tiebreaker
	for _, id := range masters {
		if p.IsAlive(id) && !p.Health[id].Conflict {
			if all++; id != p.holder {
				others++
			}
		}
	}
	const remedy = "which is no majority: `muster ledger recover` is the way out"
	switch {
	case others < (len(masters)-1+tiebreaker)/2+1:
		return fmt.Sprintf("of the %d other masters %d are alive, %s", len(masters)-1, others-tiebreaker, remedy)
	case all < (len(masters)+tiebreaker)/2+1:
		return fmt.Sprintf("of the %d masters %d are alive, %s", len(masters), all-tiebreaker, remedy)
	}
	return ""
}

// removalBlocker says why the cluster cannot do without the master now, whether somebody asks for that or not, or "".
func (p masterSlot) removalBlocker(requested bool) string {
	if reason := p.ledgerQuorumBlocker(); reason != "" {
		return reason
	}
	if !p.State.HasEtcd() || p.survivor(requested) != "" {
		return ""
	}
	members, serving := 0, 0
	for id, h := range p.Health {
		if h.EtcdMember != "" {
			members++
		}
		if id != p.holder && h.EtcdServing && p.IsAlive(id) {
			serving++
		}
	}
	if tiebreaker := p.State.Tiebreaker; tiebreaker != nil && tiebreaker.EtcdMember != "" && serving > 0 { // it goes with a machine that serves
		members, serving = members+1, serving+1
	}
	// Its Kubernetes stops first, so the others decide the removal.
	switch {
	case requested && serving == 0 && p.otherVoter(true) != "":
		return fmt.Sprintf("it and %s were all of etcd: the other goes on alone once it has been dead for %s",
			p.State.DisplayName(p.otherVoter(true)), lossTimeout(p.State))
	case serving == 0:
		return "no other master's etcd answers, so its data may be the only copy: power it on; if its disk is lost, " +
			"`muster ledger recover` on another master says what is left"
	case p.Health[p.holder].EtcdMember != "" && serving < members/2+1:
		return fmt.Sprintf("of the %d members of etcd %d others answer, which is no majority without it",
			members, serving)
	}
	return ""
}

// survivor returns who goes on alone without a master that is dead for long enough, "" if nobody does.
func (p masterSlot) survivor(requested bool) roles.NodeID {
	if dead := p.DeadFor(p.holder); dead == 0 || dead < lossTimeout(p.State) {
		return ""
	}
	return p.otherVoter(requested)
}

// otherVoter returns the one master that has all of etcd's data when one that does not run and it are etcd's only
// voters, which happens while the control plane forms (history S16): nothing is written, and nobody joins. Every write
// that was acknowledged is on both disks, and the survivor keeps all that is on its own (node/k3s/etcd), so nothing
// is lost when it goes on alone. Once the control plane has formed an operator has to ask for that. It is "" in every
// other case, and while anything speaks against it.
func (p masterSlot) otherVoter(requested bool) roles.NodeID {
	lost := p.Health[p.holder]
	if p.State.IsFormed() && !requested || !p.State.HasEtcd() || lost.EtcdMember == "" || lost.EtcdLearner {
		return ""
	}
	survivor := roles.NodeID("")
	for _, m := range p.State.ActiveMembers() {
		h := p.Health[m.ID]
		if m.ID == p.holder || !p.State.Roles[m.ID].IsMaster() || !p.IsAlive(m.ID) {
			continue
		}
		voter := h.EtcdMember != "" && !h.EtcdLearner
		switch {
		case h.NoFacts || h.Conflict || h.EtcdServing:
			return ""
		case voter && (survivor != "" || h.EtcdVoters != 2 || min(h.AliveFor, p.ObservedFor) < lossTimeout(p.State)):
			return "" // one that has just come back may yet find others
		case voter:
			survivor = m.ID
		}
	}
	return survivor
}
