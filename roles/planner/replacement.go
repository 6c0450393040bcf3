package planner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// planReplacement continues the replacement in progress, or starts one. Requests for masters come first, then lost
// masters, then requests for other nodes.
func (p *planner) planReplacement() {
	if r := p.State.Replacement; r != nil && canCancelReplacement(p.State) {
		if etcdNeedsOldMaster(p.Input, *r) || blocksMasterReplacement(p.Input, *r) {
			p.decide(roles.CancelReplacement{Old: r.Old})
		}
	}
	if p.State.Replacement != nil {
		p.continueReplacement(*p.State.Replacement)
		return
	}
	holders := slotHolders(p.State)
	var others []roles.NodeID
	for _, id := range slices.Sorted(maps.Keys(p.State.Requests)) {
		if slices.Contains(holders, id) {
			p.planRequest(id)
		} else {
			others = append(others, id)
		}
	}
	p.planSurplus()
	for _, id := range holders {
		p.superviseMaster(id)
	}
	for _, id := range others {
		p.planRequest(id)
	}
	p.planOpenSlot()
}

func (p *planner) continueReplacement(r roles.Replacement) {
	switch r.Step {
	case roles.StepRemove:
		survivor := p.slot(r.Old).otherVoter(r.Request != "")
		switch {
		case p.State.CAHash() == "":
			p.decide(roles.AdvanceReplacement{Old: r.Old})
		case p.IsAlive(r.Old) && !p.Health[r.Old].Stopped:
			p.wait(r.Old, condition.RemovalAwaitsStop.New("reason", r.Reason))
		case r.Survivor == "" && survivor != "":
			p.decide(roles.SetEtcdMember{Old: r.Old, EtcdMember: p.Health[r.Old].EtcdMember, Survivor: survivor})
		case r.Survivor != "" && !p.IsAlive(r.Survivor):
			p.wait(r.Old, condition.SurvivorUnreachable.New("reason", r.Reason, "survivor", r.Survivor))
		default:
			p.wait(r.Old, condition.RemovalInProgress.New("reason", r.Reason))
		}
	case roles.StepRemoved:
		if p.State.LeavesVotersFirst(r.Old) && p.Health[r.Old].Voter {
			p.wait(r.Old, condition.RemovalInProgress.New("reason", r.Reason))
			return
		}
		p.transferRole(r)
	case roles.StepJoin:
		p.planRequest(r.Successor)
		if p.State.Replacement.Old == r.Old {
			p.superviseSuccessor(r)
		}
		// A corrupt master may keep the successor from becoming Ready, or may be the successor itself.
		for _, id := range slotHolders(p.State) {
			if p.IsAlive(id) && p.Health[id].Corrupt {
				p.repairMaster(id)
			}
		}
		if p.Health[r.Successor].EtcdMember != "" {
			return
		}
		for _, id := range slotHolders(p.State) {
			if id != r.Successor && p.DeadFor(id) > 0 && p.Health[id].EtcdMember != "" {
				p.wait(id, condition.SuccessorBlocked.New("successor", r.Successor, "node", id))
			}
		}
	}
}

func (p *planner) transferRole(r roles.Replacement) {
	successor := roles.NodeID("")
	chosen, _ := p.State.Member(r.Successor)
	holders := slotHolders(p.State)
	isSurplus := len(holders) > p.State.Policy.MasterCount() || (r.Old == thirdMaster(p.State) && isPairIncomplete(p.Input))
	needsSuccessor := p.State.Policy.HA && !isSurplus && !r.Planned
	if slices.Contains(holders, r.Old) && needsSuccessor {
		if successor = r.Successor; !canPromote(p.Input, chosen) {
			successor = p.slot(r.Old).successor()
		}
		staysOpen := !p.IsAlive(r.Old) && p.slot(r.Old).canStayOpen()
		if successor == "" && !r.RemoveNode && !staysOpen {
			successor = r.Old // there is no other candidate, and it has lost only its data
		}
	}
	// Without a record of the failure, the role would move straight back to the node.
	old, _ := p.State.Member(r.Old)
	next, _ := p.State.Member(successor)
	isDemoted := successor != "" && !r.RemoveNode
	isOutranked := func(m roles.Member) bool { return rankOf(p.State, m) < rankOf(p.State, old) }
	mayReturn := p.hasFailedToJoin(r.Old) || slices.ContainsFunc(append(mastersByRank(p.State), next), isOutranked)
	if isDemoted && mayReturn {
		p.recordFailure(r.Old)
	}
	p.decide(roles.TransferRole{Old: r.Old, Successor: successor, RemoveNode: r.RemoveNode, Reason: r.Reason})
}

// surplusMaster returns the master to demote if the site has more than configured, or "". It prefers one that the
// tiebreaker does not serve, then an unreachable one, then one of a lower rank, and otherwise the last to join.
func (p *planner) surplusMaster() (last roles.NodeID) {
	if len(slotHolders(p.State)) <= p.State.Policy.MasterCount() || !p.State.IsFormed() {
		return ""
	}
	for _, id := range p.State.Masters() {
		isInit := p.State.Epoch != nil && id == p.State.Epoch.Init
		if last == "" || (p.DeadFor(last) == 0 && !isInit) {
			last = id
		}
	}
	chosen, _ := p.State.Member(last)
	if lowest := mastersByRank(p.State)[0]; p.DeadFor(last) == 0 && rankOf(p.State, lowest) < rankOf(p.State, chosen) {
		last = lowest.ID
	}
	return cmp.Or(thirdMaster(p.State), last)
}

// planSurplus demotes a master that the site no longer needs. It first waits for the witness of a future pair, even if
// that master is offline: it may return, and the pair would survive no failure either. A working one also needs a lease.
func (p *planner) planSurplus() {
	last, reason := p.surplusMaster(), surplusReason(p.State)
	isWorking := p.isWorking(last)
	if last == "" {
		last, reason, isWorking = strandedThird(p.Input), "it cannot join while another master has failed", false
	}
	if last == "" || p.State.Replacement != nil {
		return
	}
	blockers := RequestBlockers(p.Input, last, roles.RequestRemove)
	if len(blockers) == 0 && p.awaitsWitness(last) {
		blockers = condition.DemotionAwaitsWitness.New().List()
	}
	switch {
	case len(blockers) > 0:
		p.wait(last, append(condition.TypeRoleChangeBlocked.Warning(
			"The master should become a worker, because {reason}, but the demotion is blocked.",
			"reason", reason).List(), blockers...)...)
	case isWorking && mayHavePods(p.State):
		p.resize = roles.Reassignment{ID: last, Role: roles.Worker}
	default:
		p.decide(roles.OpenReplacement{Replacement: p.demotion(last, reason)})
	}
}

// demotion returns the replacement that makes a master a worker, and names no successor. A node that has drained
// keeps its lease until it is a worker, so that no other change begins meanwhile.
func (p *planner) demotion(id roles.NodeID, reason string) roles.Replacement {
	return roles.Replacement{
		Old: id, EtcdMember: p.Health[id].EtcdMember, Survivor: p.slot(id).survivor(true), Step: roles.StepRemove,
		Reason: reason, Planned: p.Health[id].Drained,
	}
}

func surplusReason(s roles.State) string {
	return "the policy now specifies " + pluralize(s.Policy.MasterCount(), "master")
}

// awaitsWitness reports whether a master's demotion would leave two others that get no answer from their witness.
func (p *planner) awaitsWitness(leaving roles.NodeID) bool {
	masters := slotHolders(p.State)
	leavesNewPair := len(masters) == 3 && p.State.Policy.MasterCount() == 2 && !p.State.Tiebreaker.IsAssigned()
	reachesWitness := func(id roles.NodeID) bool { return id != leaving && p.Health[id].WitnessReachable }
	return leavesNewPair && !slices.ContainsFunc(masters, reachesWitness)
}

func pluralize(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// superviseMaster replaces a lost master once gossip and etcd agree and it is safe. Otherwise it reports what blocks
// the replacement.
func (p *planner) superviseMaster(id roles.NodeID) {
	if r := p.State.Replacement; r != nil && (r.Step != roles.StepJoin || r.Successor != id) {
		return
	}
	if p.IsAlive(id) && p.Health[id].Corrupt {
		p.repairMaster(id)
		return
	}
	if p.hasFailedToJoin(id) {
		p.replaceStalledMaster(id)
		return
	}
	lost, reasons := p.slot(id).assessLoss()
	if lost != nil {
		p.decide(roles.OpenReplacement{Replacement: *lost})
	}
	p.wait(id, reasons...)
}

// repairMaster makes a master with a corrupt datastore rejoin, provided the others have the data and a quorum without
// it. If it is the only master, the node itself tells the user what to do.
func (p *planner) repairMaster(id roles.NodeID) {
	generation := p.State.RoleGenerations[id]
	switch {
	case len(slotHolders(p.State)) == 1 || generation.IsPending():
	case !p.slot(id).removalBlocker(false).IsZero():
		p.wait(id, condition.RejoinBlocked.New("node", id), condition.EtcdQuorumRequired.New())
	default:
		p.decide(roles.RejoinMaster{ID: id, Reason: "its datastore is corrupt"})
	}
}

// hasFailedToJoin reports whether a live master is still no voter of etcd, long after it got a new role or name. It
// could not join while it or another master was offline.
func (p *planner) hasFailedToJoin(id roles.NodeID) bool {
	h := p.Health[id]
	hasRejoined := p.State.HasEtcd() && p.State.RoleGenerations[id].N > 0
	isOverdue := p.IsAlive(id) && h.UnreadyFor >= readyTimeout && !h.IsEtcdVoter()
	wasOffline := func(master roles.NodeID) bool { return p.Health[master].AliveFor < readyTimeout }
	return hasRejoined && isOverdue && !slices.ContainsFunc(slotHolders(p.State), wasOffline)
}

// replaceStalledMaster gives the role of a master that has failed to join to a stable worker, if there is one. Each such
// failure extends a node's [stableTime], so the attempts become rare if the fault is the cluster's.
func (p *planner) replaceStalledMaster(id roles.NodeID) {
	successors := slices.DeleteFunc(p.slot(id).successors(), func(id roles.NodeID) bool { return !p.isStable(id) })
	isAllowed := p.State.Policy.DynamicRoles && len(RequestBlockers(p.Input, id, roles.RequestReplace)) == 0
	if len(successors) == 0 || !isAllowed {
		return // planControlPlane reports that it is not Ready
	}
	p.decide(roles.OpenReplacement{Replacement: roles.Replacement{
		Old: id, EtcdMember: p.Health[id].EtcdMember, Successor: successors[0], Step: roles.StepRemove,
		Reason: "it did not join etcd",
	}})
}

// superviseSuccessor ends a replacement when its successor has joined, or has had its time. No node restarts until then.
func (p *planner) superviseSuccessor(r roles.Replacement) {
	isOverdue := p.Health[r.Successor].UnreadyFor >= readyTimeout
	switch {
	case !p.State.IsMember(r.Successor) || !p.State.Roles[r.Successor].IsMaster(), isReadyVoter(p.Input, r.Successor),
		isOverdue, isJoinBlocked(p.Input, r), strandedThird(p.Input) != "":
		p.decide(roles.CloseReplacement{Old: r.Old})
	case p.DeadFor(r.Successor) > 0:
		p.superviseMaster(r.Successor)
	default:
		p.wait(r.Successor, condition.SuccessorJoining.New("old", r.Old, "node", r.Successor))
	}
}

// canCancelReplacement reports whether the open replacement has done nothing irreversible yet.
func canCancelReplacement(s roles.State) bool {
	r := s.Replacement
	untouched := r.Step == roles.StepRemove && !r.Started && r.Survivor == ""
	return untouched && s.CAHash() != ""
}

// etcdOutageGracePeriod is how long etcd must be down on all other masters before a departing master is needed again.
const etcdOutageGracePeriod = time.Minute

// etcdNeedsOldMaster reports whether etcd has been down on all other masters for a while. It can then neither remove a
// member nor do without the departing master's data.
func etcdNeedsOldMaster(in roles.Input, r roles.Replacement) bool {
	h := in.Health[r.Old]
	stoppedMember := h.EtcdMember != "" && in.IsAlive(r.Old) && h.Stopped
	outage := in.State.HasEtcd() && min(h.EtcdPeersDownFor, in.ObservedFor) >= etcdOutageGracePeriod
	return stoppedMember && outage && masterSlot{in, r.Old}.otherVoter(r.Request != "") == ""
}

// blocksMasterReplacement reports whether a worker's stalled removal delays a master's replacement.
func blocksMasterReplacement(in roles.Input, r roles.Replacement) bool {
	// Even a stopped worker cannot be removed without an API server, which only the masters can restore.
	down := in.State.HasEtcd() && !isEtcdServing(in)
	running := in.IsAlive(r.Old) && !in.Health[r.Old].Stopped
	if !in.State.CountsAsWorker(r.Old) || (!down && !running) {
		return false
	}
	in.State = roles.Apply(in.State, roles.CancelReplacement{Old: r.Old}) // a node with a pending request cannot be a successor
	return slices.ContainsFunc(slotHolders(in.State), func(id roles.NodeID) bool { return masterSlot{in, id}.isReplacementDue() })
}

// isEtcdServing reports whether etcd on any master responds and has a leader.
func isEtcdServing(in roles.Input) bool {
	return slices.ContainsFunc(slotHolders(in.State), func(id roles.NodeID) bool {
		return in.IsAlive(id) && in.Health[id].EtcdServing
	})
}

// isReadyVoter reports whether a master is a ledger voter and Ready.
func isReadyVoter(in roles.Input, id roles.NodeID) bool {
	ready := in.State.CAHash() != "" && notReadyReason(in, id).IsZero()
	return in.Health[id].Voter && (ready || !in.State.Policy.Kubernetes)
}

// isJoinBlocked reports whether another master was lost while the successor is joining. No node can join etcd while a
// member is down, so that master must be removed first.
func isJoinBlocked(in roles.Input, r roles.Replacement) bool {
	in.State = roles.Apply(in.State, roles.CloseReplacement{Old: r.Old})
	return slices.ContainsFunc(slotHolders(in.State), func(id roles.NodeID) bool {
		return id != r.Successor && in.DeadFor(id) > 0 && masterSlot{in, id}.isReplacementDue()
	})
}

// slotHolders returns the masters, plus the initial masters that have no role yet.
func slotHolders(s roles.State) []roles.NodeID {
	all := s.Masters()
	for _, id := range slices.Sorted(slices.Values(s.FoundingMasters)) {
		m, _ := s.Member(id) // it may never have enrolled
		pending := s.Roles[id] == roles.None && !m.Removed
		if pending && len(all) < s.Policy.MasterCount() {
			all = append(all, id)
		}
	}
	slices.Sort(all)
	return all
}
