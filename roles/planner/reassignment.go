package planner

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

const (
	// minMastersToReassign is the least number of masters that keeps its quorum while one of them leaves.
	minMastersToReassign = 3
	// readyTimeout is how long a live node may be unready before the planner no longer expects it to recover.
	readyTimeout = 15 * time.Minute
	// maxReported limits the lists of [roles.Reassignments], which must fit into one record.
	maxReported = 32
)

// stableTime returns how long a worker must have been healthy before a master's role moves to it: a minute at first, an
// hour after one failure, and four times as long after each further one. A machine that keeps failing therefore ends
// up as a worker.
func stableTime(failures int) time.Duration {
	if failures == 0 {
		return time.Minute
	}
	return time.Hour << (2 * min(failures-1, 8))
}

// preferredRole returns the role in a member's row, or else the one in its own configuration, or None.
func preferredRole(s roles.State, m roles.Member) roles.Role {
	return cmp.Or(s.Row(m.ID).Role, m.StaticRole)
}

// masterRank orders members by how much they should be masters. A role moves only to a higher rank, so the moves end.
type masterRank int

const (
	prefersWorker masterRank = iota
	hasNoPreference
	masterByOwnFile
	masterByTable
)

// rankOf counts a node's own preference to be a master only if it joined with it, in the site's first hour. Otherwise
// a stolen worker or token would be enough to become a master.
func rankOf(s roles.State, m roles.Member) masterRank {
	switch role := preferredRole(s, m); {
	case role == roles.Worker, role == roles.None && !s.Policy.Auto:
		return prefersWorker
	case s.Row(m.ID).Role == roles.Master:
		return masterByTable
	case role == roles.Master && !m.Amended && !m.Admission.IsLate():
		return masterByOwnFile
	}
	return hasNoPreference
}

// block records why a preference cannot be met. c must have a code, because other nodes show it.
func (p *planner) block(id roles.NodeID, c condition.Condition) {
	p.wait(id, c)
	if len(p.blocked) < maxReported {
		p.blocked = append(p.blocked, c.About(string(id)))
	}
}

// mayHavePods reports whether the site has a cluster that may be in use.
func mayHavePods(s roles.State) bool { return s.Policy.Kubernetes && s.IsFormed() }

// isWorking reports whether a member does its job, or did so a moment ago. Only a planned change takes it out of the
// cluster. Any other member has nothing to lose, or would not use a lease.
func (p *planner) isWorking(id roles.NodeID) bool {
	h := p.Health[id]
	hasNoNode := h.Installing || p.State.RoleGenerations[id].IsPending()
	return !hasNoNode && !h.Corrupt && !p.isUnavailable(id)
}

// planReassignments makes the planned changes of working nodes: renames, promotions and demotions. It marks one change as
// due, and makes it once the node has drained under a restart lease. Until then, every plan checks it again.
func (p *planner) planReassignments() {
	due := p.State.Reassignments.Due
	if due.Successor != "" && p.Health[due.ID].HoldsLease && p.hasFailed(due.Successor) {
		p.recordFailure(due.Successor) // it has cost a drain
	}
	next := roles.Reassignments{Pending: p.resizedNodes()}
	for _, r := range p.wantedReassignments() {
		switch reason := p.reassignmentBlocker(r); {
		case reason.Code != "":
			p.block(r.ID, reason)
			continue
		case !reason.IsZero():
			p.wait(r.ID, reason)
		case next.Due.ID == "", r == due && p.Health[r.ID].HoldsLease:
			next.Due = r
		}
		next.Pending = append(next.Pending, r.ID, cmp.Or(r.Successor, r.ID))
	}
	if next.Due == due && p.Health[due.ID].Drained {
		p.reassign(due)
		next.Due = roles.Reassignment{}
	}
	if p.acceptsNoPods() {
		p.block("", condition.NoSchedulableNode.New())
	}
	slices.Sort(next.Pending)
	next.Pending = slices.Compact(next.Pending[:min(len(next.Pending), 2*maxReported)])
	next.Blocked = p.blocked
	if !next.Equal(p.State.Reassignments) {
		p.decide(next)
	}
}

// resizedNodes returns the nodes whose roles have yet to change, because the site has too many or too few masters.
func (p *planner) resizedNodes() (ids []roles.NodeID) {
	after := &planner{Input: p.Input}
	for after.surplusMaster() != "" {
		ids = append(ids, after.surplusMaster())
		after.State = after.State.Clone()
		after.State.Roles[ids[len(ids)-1]] = roles.Worker
	}
	if len(p.nextPromotions()) == 0 || !p.State.Policy.DynamicRoles || !mayHavePods(p.State) {
		return ids
	}
	workers, vacancies := p.slot("").successors(), p.State.Policy.MasterCount()-len(slotHolders(p.State))
	return workers[:min(len(workers), vacancies)]
}

// wantedReassignments returns the changes in the order in which they become due. Renames go first, because a master needs
// two others for one. No role moves until the number of masters is right.
func (p *planner) wantedReassignments() []roles.Reassignment {
	switch renames := p.renames(); {
	case len(p.resizedNodes()) == 0:
		return append(renames, p.roleMoves()...)
	case p.resize.ID == "":
		return renames
	case p.State.IsMasterShort():
		return slices.Insert(renames, 0, p.resize)
	default:
		return append(renames, p.resize)
	}
}

func (p *planner) reassign(r roles.Reassignment) {
	switch r.Role {
	case roles.None:
		p.decide(roles.Rename{ID: r.ID, Name: r.Name, Generation: p.State.RoleGenerations[r.ID].N})
	case roles.Worker:
		demotion := p.demotion(r.ID, surplusReason(p.State))
		if r.Successor != "" {
			demotion.Reason = "another node is preferred as a master"
		}
		p.decide(roles.OpenReplacement{Replacement: demotion})
	default:
		p.promote(r.ID)
	}
}

func (p *planner) recordFailure(id roles.NodeID) {
	p.decide(roles.RecordFailure{ID: id, Count: p.State.RoleGenerations[id].Failures + 1})
}

// mastersByRank returns the masters in the order in which they give up their role: by rank, and then the last to join.
func mastersByRank(s roles.State) []roles.Member {
	masters := slices.DeleteFunc(s.ActiveMembers(), func(m roles.Member) bool { return !s.Roles[m.ID].IsMaster() })
	slices.Reverse(masters)
	slices.SortStableFunc(masters, func(a, b roles.Member) int { return cmp.Compare(rankOf(s, a), rankOf(s, b)) })
	return masters
}

// roleMoves pairs masters with workers of a higher rank, and reports the preferred roles that are left over.
func (p *planner) roleMoves() (moves []roles.Reassignment) {
	s, masters := p.State, mastersByRank(p.State)
	for _, m := range workersByRank(p.Input) {
		outranks := len(masters) > 0 && rankOf(s, m) > rankOf(s, masters[0])
		isPreferred := preferredRole(s, m) == roles.Master
		switch reason := p.successorBlocker(m); {
		case outranks && reason.IsZero():
			moves = append(moves, roles.Reassignment{ID: masters[0].ID, Role: roles.Worker, Successor: m.ID})
			masters = masters[1:]
		case !isPreferred:
		case outranks:
			p.block(m.ID, reason)
		default:
			p.block(m.ID, condition.MasterPreferenceUnmet.New())
		}
	}
	for _, m := range masters {
		if preferredRole(s, m) == roles.Worker {
			p.block(m.ID, condition.WorkerPreferenceUnmet.New())
		}
	}
	return moves
}

// successorBlocker returns why no role will move to a worker soon, if that is so.
func (p *planner) successorBlocker(m roles.Member) condition.Condition {
	switch failures := p.State.RoleGenerations[m.ID].Failures; {
	case p.isUnavailable(m.ID):
		return condition.ReassignmentRequiresNode.New("node", m.ID)
	case failures > 0 && !p.isStable(m.ID):
		return condition.PromotionDelayed.New("time", stableTime(failures))
	case p.Health[m.ID].HasOlderK3s:
		return condition.PromotionRequiresUpgrade.New("nodes", []string{string(m.ID)})
	}
	return condition.First(promotionBlockers(p.Input, m)...)
}

// renames returns the renames that need a lease, and makes the others. A machine that takes a removed node's place must
// have that name before the pods of its old volumes create new ones on it.
func (p *planner) renames() (all []roles.Reassignment) {
	for _, m := range p.State.ActiveMembers() {
		r := roles.Reassignment{ID: m.ID, Name: p.preferredName(m)}
		role, current := p.State.Roles[m.ID], p.State.Names[m.ID]
		if role == roles.None || current == "" || r.Name == current {
			continue
		}
		isInEtcd := role.IsMaster() && p.State.Policy.Kubernetes && !p.State.RoleGenerations[m.ID].IsPending()
		takesOver := current == numberedName(p.State, m) && p.wasUsed(r.Name)
		needsNoLease := takesOver && !isInEtcd && !p.State.Replacement.Stops(m.ID)
		if needsNoLease && p.nameBlocker(r).IsZero() {
			p.reassign(r)
		} else {
			all = append(all, r)
		}
	}
	return all
}

// nameBlocker returns why a node cannot exchange its name for r.Name, if there is one.
func (p *planner) nameBlocker(r roles.Reassignment) condition.Condition {
	switch {
	case r.Name == "":
		return condition.Condition{}
	case p.State.IsNameTaken(r.Name):
		return condition.NameTaken.New("name", r.Name)
	}
	return condition.First(p.bindingBlocker(p.State.KubernetesName(r.ID)), p.oldVolumesBlocker(r.Name))
}

// reassignmentBlocker returns why a change cannot be made now. The condition has a code unless time alone will help.
func (p *planner) reassignmentBlocker(r roles.Reassignment) condition.Condition {
	if r == p.resize {
		return p.resizeBlocker()
	}
	s, isMove := p.State, r.Successor != ""
	involved := []roles.NodeID{cmp.Or(r.Successor, r.ID)}
	masterLeaves := isMove || (s.Roles[r.ID].IsMaster() && s.Policy.Kubernetes)
	if masterLeaves {
		involved = append(involved, slotHolders(s)...)
	}
	switch i := slices.IndexFunc(involved, p.isUnavailable); {
	case isMove && (!s.Policy.DynamicRoles || len(slotHolders(s)) == 2):
		return condition.RoleMoveManual.New("node", r.ID, "successor", r.Successor)
	case masterLeaves && len(slotHolders(s)) < minMastersToReassign:
		return condition.ReassignmentRequiresMasters.New()
	case i >= 0:
		return condition.ReassignmentRequiresNode.New("node", involved[i])
	case !p.nameBlocker(r).IsZero():
		return p.nameBlocker(r)
	}
	for _, id := range involved {
		holdsOwnLease := id == r.ID && r == s.Reassignments.Due
		isBusy := s.Requests[id] != "" || (p.Health[id].HoldsLease && !holdsOwnLease)
		isUnproven := id == r.Successor && !p.isStable(id)
		if isBusy || isUnproven || !p.isHealthy(id) {
			return condition.TypeRoleChanging.Pending(
				"The change of the node's name or role is waiting until {@node} has been healthy for a while.", "node", id)
		}
	}
	successor, _ := s.Member(r.Successor)
	if isMove && !canPromote(p.Input, successor) {
		return condition.ReassignmentRequiresNode.New("node", r.Successor)
	}
	canSpareMaster := s.IsFormed() && !s.Tiebreaker.IsAssigned() && p.slot(r.ID).removalBlocker(false).IsZero()
	if s.Replacement != nil || (masterLeaves && !canSpareMaster) {
		return awaitsOtherChange()
	}
	return condition.Condition{}
}

func awaitsOtherChange() condition.Condition {
	return condition.TypeRoleChanging.Pending("The change of the node's name or role is waiting for another change.")
}

// resizeBlocker returns what p.resize waits for. A site that is a master short waits neither for another node's change nor
// for an upgrade: the lease orders the first, and the new master catches up before it joins.
func (p *planner) resizeBlocker() condition.Condition {
	r, isUrgent := p.resize, p.State.IsMasterShort()
	for _, m := range p.State.ActiveMembers() {
		isOwnLease := m.ID == r.ID && r == p.State.Reassignments.Due
		goesFirst := m.ID == r.ID || !isUrgent
		if p.Health[m.ID].Drained && !isOwnLease && goesFirst {
			return awaitsOtherChange()
		}
	}
	if r.Role.IsMaster() && p.Health[r.ID].HasOlderK3s && !isUrgent {
		return condition.PromotionRequiresUpgrade.New("nodes", []string{string(r.ID)})
	}
	return condition.Condition{}
}

// isHealthy reports whether a member does its job in its role.
func (p *planner) isHealthy(id roles.NodeID) bool {
	isReady := !p.State.Policy.Kubernetes || notReadyReason(p.Input, id).IsZero()
	if !p.State.CountsAsWorker(id) {
		return isReady && hasJoined(p.Input, id)
	}
	return !p.hasFailed(id) && !p.State.RoleGenerations[id].IsPending()
}

// hasFailed reports whether a member is offline or not Ready at the moment.
func (p *planner) hasFailed(id roles.NodeID) bool {
	h := p.Health[id]
	isReady := h.K8sReady || !p.State.Policy.Kubernetes
	return !p.IsAlive(id) || h.Conflict || !isReady
}

// isUnavailable reports whether a member has failed, and is neither starting nor restarting.
func (p *planner) isUnavailable(id roles.NodeID) bool {
	h := p.Health[id]
	isLost := p.DeadFor(id) > 0 && !h.HoldsLease
	isBroken := h.Conflict || h.UnreadyFor >= readyTimeout
	return isLost || isBroken || h.ShutDown
}

// isStable reports whether a worker has been healthy for its [stableTime]. A new coordinator accepts the previous one's
// observation, because a coordinator hands over before it gives up its own role.
func (p *planner) isStable(id roles.NodeID) bool {
	required := stableTime(p.State.RoleGenerations[id].Failures)
	return p.State.Reassignments.Due.Successor == id || p.Health[id].ReadyFor >= required
}

// acceptsNoPods reports whether a promotion has left only nodes whose taints repel pods.
func (p *planner) acceptsNoPods() bool {
	repels := func(taint string) bool { return !strings.HasSuffix(taint, ":PreferNoSchedule") }
	hasPromoted := false
	for id, role := range p.State.Roles {
		if role == roles.Worker && p.DeadFor(id) == 0 && !slices.ContainsFunc(p.State.Row(id).Taints, repels) {
			return false
		}
		hasPromoted = hasPromoted || (role.IsMaster() && p.State.RoleGenerations[id].HasChangedRole())
	}
	return hasPromoted && slices.ContainsFunc(p.MasterTaints, repels)
}
