package planner

import (
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// masterSlot is one master position in the control plane, and its holder is the node in that position. The methods
// determine whether the cluster can do without that node, and which node would succeed it. An open slot has no holder.
type masterSlot struct {
	roles.Input
	holder roles.NodeID
}

// lossTimeout returns how long a master must be unreachable before it is replaced.
func lossTimeout(s roles.State) time.Duration {
	if s.IsFormed() {
		return s.Policy.ReplaceAfter
	}
	return min(FormationGracePeriod, s.Policy.ReplaceAfter)
}

// assessLoss returns the replacement of a lost master, or else why an unreachable one is not replaced now. It returns
// neither for a master that is alive, or whose state another step reports.
func (p masterSlot) assessLoss() (*roles.Replacement, condition.List) {
	dead, after := p.DeadFor(p.holder), lossTimeout(p.State)
	if dead == 0 {
		return nil, nil
	}
	h := p.Health[p.holder]
	successor, survivor := p.successor(), p.survivor(false)
	blocked := condition.ReplacementBlocked.New().List()
	switch {
	case h.Conflict:
		return nil, nil // planAddress reports it
	case p.State.Policy.MasterCount() == 1 && len(slotHolders(p.State)) == 1:
		return nil, condition.OnlyMasterLost.New().List()
	case h.ShutDown:
		return nil, h.Absence(p.holder).List()
	case h.MayBeRebooting():
		return nil, condition.RebootedMasterMissing.New("node", p.holder).List()
	case p.isInitialising():
		return nil, nil // superviseInit acts first
	case !p.State.Policy.DynamicRoles && successor == "":
		return nil, append(condition.ReplacementDisabled.New("timeout", after).List(), p.noSuccessorReasons()...)
	case !p.State.Policy.DynamicRoles:
		return nil, condition.ReplacementManual.New("node", p.holder, "successor", successor, "timeout", after).List()
	case p.restartingPeer() != "":
		return nil, append(blocked, condition.MasterRebooting.New("master", p.restartingPeer()))
	case dead < after && successor == "" && p.canStayOpen():
		scheduled := append(condition.TypeRoleChangeBlocked.Warning("No online worker can replace the master. "+
			"After {timeout}, the other becomes the only master, and needs no witness.",
			"timeout", after).List(), p.workerBlockers()...)
		return nil, append(condition.NodeUnreachable.New("duration", dead).List(), scheduled...)
	case dead < after && successor == "":
		return nil, append(condition.NodeUnreachable.New("duration", dead).List(), p.noSuccessorReasons()...)
	case dead < after:
		return nil, condition.ReplacementScheduled.New("duration", dead, "timeout", after).List()
	case survivor == "" && p.otherVoter(true) != "" && p.ledgerQuorumBlocker().IsZero():
		return nil, condition.EtcdPairBroken.New("node", p.holder, "other", p.otherVoter(true)).List()
	case !p.etcdBlocker().IsZero():
		return nil, append(blocked, p.etcdBlocker())
	case !p.removalBlocker(false).IsZero():
		return nil, append(blocked, p.removalBlocker(false))
	case successor == "" && survivor == "" && !p.canStayOpen():
		return nil, append(blocked, p.noSuccessorReasons()...)
	}
	return &roles.Replacement{
		Old: p.holder, EtcdMember: h.EtcdMember, Survivor: survivor, Successor: successor, Step: roles.StepRemove,
		Reason: "unreachable for " + condition.FormatDuration(after),
	}, nil
}

// canStayOpen reports whether a lost holder is demoted even without a successor. That is so for one of two masters if
// the other has quorum without it. The other then needs no tiebreaker, and the holder can be promoted when it returns.
func (p masterSlot) canStayOpen() bool {
	isPair := len(slotHolders(p.State)) == 2 && (p.State.Tiebreaker.IsAssigned() || p.lacksVote(p.holder))
	return isPair && p.State.Policy.DynamicRoles && p.State.IsFormed()
}

// lacksVote reports whether a master is known not to be a ledger voter yet. Only the coordinator knows the voters.
func (p masterSlot) lacksVote(id roles.NodeID) bool {
	return p.Health[p.Self].Voter && !p.Health[id].Voter
}

// isInitialising reports whether this master is initialising the cluster and has not committed a CA hash yet.
func (p masterSlot) isInitialising() bool {
	return p.State.Epoch != nil && p.State.Epoch.Init == p.holder && p.State.CAHash() == ""
}

// isReplacementDue reports whether this master would be replaced now if no other replacement were in progress.
func (p masterSlot) isReplacementDue() bool {
	request, requested := p.State.Requests[p.holder]
	if requested && len(RequestBlockers(p.Input, p.holder, request)) == 0 {
		return true
	}
	lost, _ := p.assessLoss()
	return lost != nil
}

// restartingPeer returns another master that holds a restart lease, or "". It ignores one that has been unreachable for
// the loss timeout.
func (p masterSlot) restartingPeer() roles.NodeID {
	for _, other := range slotHolders(p.State) {
		if other != p.holder && p.Health[other].MayBeRebooting() && p.DeadFor(other) < lossTimeout(p.State) {
			return other
		}
	}
	return ""
}

// etcdBlocker returns a condition unless etcd confirms that the master is lost. A master that is unreachable in gossip
// may still be a working etcd member.
func (p masterSlot) etcdBlocker() condition.Condition {
	h, after := p.Health[p.holder], lossTimeout(p.State)
	switch deadFor := min(h.EtcdDeadFor, p.ObservedFor); {
	case !p.State.HasEtcd() || h.EtcdMember == "": // it never was a member, or was removed and has not rejoined
	case p.survivor(false) != "":
	case !h.EtcdDead && !isEtcdServing(p.Input):
		return condition.EtcdQuorumRequired.New()
	case !h.EtcdDead:
		return condition.EtcdMemberReachable.New()
	case deadFor < after && p.State.IsFormed():
		return condition.TypeRoleChangeBlocked.Pending("The etcd members on all other online masters have reported the node "+
			"unreachable for {duration}. {timeout} is required.", "duration", deadFor, "timeout", after)
	}
	return condition.Condition{}
}

// ledgerQuorumBlocker returns a condition if the ledger has no quorum now, or would have none without this master.
func (p masterSlot) ledgerQuorumBlocker() condition.Condition {
	masters, tiebreaker := slotHolders(p.State), p.State.TiebreakerVotes()
	others, all := tiebreaker, tiebreaker
	for _, id := range masters {
		if p.IsAlive(id) && !p.Health[id].Conflict {
			if all++; id != p.holder {
				others++
			}
		}
	}
	switch {
	case p.lacksVote(p.holder):
	case len(masters) == 2 && slices.ContainsFunc(masters, p.lacksVote):
		return condition.TypeRoleChangeBlocked.Pending("The other master is not a ledger voter yet.")
	case others < (len(masters)-1+tiebreaker)/2+1:
		return condition.RemovalLosesQuorum.New("online", others-tiebreaker, "total", len(masters)-1)
	case all < (len(masters)+tiebreaker)/2+1:
		return condition.RemovalRequiresQuorum.New("online", all-tiebreaker, "total", len(masters))
	}
	return condition.Condition{}
}

// removalBlocker returns why the cluster cannot do without the master now, if it cannot.
func (p masterSlot) removalBlocker(requested bool) condition.Condition {
	if p.tiebreakerBlocksRemoval() {
		return condition.TiebreakerRetiring.New()
	}
	if blocker := p.ledgerQuorumBlocker(); !blocker.IsZero() {
		return blocker
	}
	if !p.State.HasEtcd() || p.survivor(requested) != "" {
		return condition.Condition{}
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
	if tiebreaker := p.State.Tiebreaker; tiebreaker != nil && tiebreaker.EtcdMember != "" && serving > 0 {
		// The tiebreaker's etcd member runs on a serving master.
		members, serving = members+1, serving+1
	}
	// The departing master stops K3s first, so the other etcd members must have quorum to remove it.
	switch {
	case requested && serving == 0 && p.otherVoter(true) != "":
		return condition.TypeRoleChangeBlocked.Pending("The node and {@other} were the only etcd members. "+
			"The other master will continue alone once the node has been unreachable for {timeout}.",
			"other", p.otherVoter(true), "timeout", lossTimeout(p.State))
	case serving == 0:
		return condition.LastEtcdCopy.New()
	case p.Health[p.holder].EtcdMember != "" && serving < members/2+1:
		return condition.TypeRoleChangeBlocked.Warning(
			"Without the node, {serving} of {total} etcd members respond, which is not a quorum.",
			"serving", serving, "total", members)
	}
	return condition.Condition{}
}

// survivor returns the master that continues alone once this one has been unreachable for the loss timeout, or "". A live
// holder that is asked to leave needs no timeout, provided that K3s runs on the other.
func (p masterSlot) survivor(requested bool) roles.NodeID {
	other := p.otherVoter(requested)
	isLeaving := requested && p.IsAlive(p.holder) && !p.Health[other].Stopped
	if !isLeaving && p.DeadFor(p.holder) < lossTimeout(p.State) {
		return ""
	}
	return other
}

// otherVoter returns the other master if it and the holder are etcd's only two voters. Without the holder, etcd then
// accepts no writes, not even its removal. Every acknowledged write is on both disks, and the survivor keeps its whole
// log (k3s/etcd), so it can continue alone without data loss. Once the control plane has formed, a user must request
// that. In all other or doubtful cases otherVoter returns "".
func (p masterSlot) otherVoter(requested bool) roles.NodeID {
	if p.State.IsFormed() && !requested {
		return ""
	}
	if !p.State.HasEtcd() || !p.Health[p.holder].IsEtcdVoter() {
		return ""
	}
	// An etcd that serves could gain a voter, unless there is no other master.
	mayServe := p.IsAlive(p.holder) && len(slotHolders(p.State)) == 2
	survivor := roles.NodeID("")
	for _, m := range p.State.ActiveMembers() {
		h := p.Health[m.ID]
		if m.ID == p.holder || !p.State.Roles[m.ID].IsMaster() || !p.IsAlive(m.ID) {
			continue
		}
		switch {
		case h.NoFacts, h.Conflict, h.EtcdServing && !mayServe:
			return ""
		case !h.IsEtcdVoter():
		case survivor != "", h.EtcdVoters != 2, h.Corrupt:
			return ""
		case !h.EtcdServing && min(h.AliveFor, p.ObservedFor) < lossTimeout(p.State):
			return "" // a master that has just returned may still find other members
		default:
			survivor = m.ID
		}
	}
	return survivor
}
