package planner

import (
	"cmp"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// Successor returns the worker that would replace master id on this request, or "". A reinstalled machine is about to
// get the row of its removed entry, so it goes first if that row is a master's and it is Ready.
func Successor(in roles.Input, id roles.NodeID, request roles.Request) roles.NodeID {
	slot := masterSlot{in, id}
	m, _ := in.Reinstalled(id)
	inheritsRole := request == roles.RequestRemove && in.State.Row(id).Role == roles.Master
	if inheritsRole && in.Health[m.ID].ReadyFor > 0 && slices.Contains(slot.successors(), m.ID) {
		return m.ID
	}
	return slot.successor()
}

// successor returns the best of the successors, or "".
func (p masterSlot) successor() roles.NodeID {
	if all := p.successors(); len(all) > 0 {
		return all[0]
	}
	return ""
}

// successors returns the live workers that can be promoted to this master position, best first. One that prefers to be
// a worker replaces only a master that has failed, or takes its role back if the site is a master short.
func (p masterSlot) successors() (ids []roles.NodeID) {
	if len(slotHolders(p.State)) > p.State.Policy.MasterCount() {
		return nil // the site is scaling down
	}
	hasFailed := p.DeadFor(p.holder) > 0 || p.Health[p.holder].UnreadyFor >= readyTimeout
	isShort := p.State.IsMasterShort()
	for _, m := range workersByRank(p.Input) {
		takesRoleBack := isShort && p.State.RoleGenerations[m.ID].HasChangedRole()
		isWilling := hasFailed || takesRoleBack || rankOf(p.State, m) > prefersWorker
		if m.ID != p.holder && isWilling && canPromote(p.Input, m) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// workersByRank returns the workers in the order in which they are promoted. Within a rank, those of the site's first
// hour come first: nodes without pod volumes (which are unavailable while the node wipes and rejoins), then Ready nodes,
// then the earliest to join. Late machines follow by seniority alone: the other criteria are a node's own claims, with
// which an intruder could put itself first.
func workersByRank(in roles.Input) []roles.Member {
	s := in.State
	last := func(is bool) int {
		if is {
			return 1
		}
		return 0
	}
	workers := slices.DeleteFunc(s.ActiveMembers(), func(m roles.Member) bool { return s.Roles[m.ID] != roles.Worker })
	slices.SortStableFunc(workers, func(a, b roles.Member) int {
		byRank := cmp.Compare(rankOf(s, b), rankOf(s, a))
		if lateA, lateB := a.Admission.IsLate(), b.Admission.IsLate(); lateA || lateB {
			return cmp.Or(byRank, last(lateA)-last(lateB))
		}
		x, y := in.Health[a.ID], in.Health[b.ID]
		return cmp.Or(byRank, last(x.HasVolumes)-last(y.HasVolumes), last(!x.K8sReady)-last(!y.K8sReady))
	})
	return workers
}

// canPromote reports whether a member is a live worker that may be promoted now.
func canPromote(in roles.Input, m roles.Member) bool {
	s, h := in.State, in.Health[m.ID]
	_, addressed := s.Addresses[m.ID]
	_, requested := s.Requests[m.ID]
	_, _, addressConflict := s.FindAddressConflict(h.Addresses)
	isRestarting := h.HoldsLease && !h.Drained && s.Reassignments.Due != roles.Promotion(m.ID)
	switch {
	case m.Removed, s.Roles[m.ID] != roles.Worker, requested:
		return false
	case !addressed, s.Names[m.ID] == "", addressConflict:
		return false
	case !in.IsAlive(m.ID), h.Conflict, isRestarting, h.ShutDown, h.NoFacts:
		return false
	}
	return isEligible(in, m)
}

func isEligible(in roles.Input, m roles.Member) bool { return len(promotionBlockers(in, m)) == 0 }

// promotionBlockers returns what keeps members from serving alongside the current masters, one condition per cause.
func promotionBlockers(in roles.Input, members ...roles.Member) (blockers condition.List) {
	var mismatched, outdated []string
	for _, m := range members {
		switch h := in.Health[m.ID]; {
		case h.SettingsMismatch || h.DatastoreMismatch:
			mismatched = append(mismatched, string(m.ID))
		case h.Outdated:
			outdated = append(outdated, string(m.ID))
		}
	}
	if len(mismatched) > 0 {
		blockers = append(blockers, condition.PromotionRequiresSettings.New("nodes", mismatched))
	}
	if len(outdated) > 0 {
		blockers = append(blockers, condition.PromotionRequiresUpgrade.New("nodes", outdated))
	}
	return blockers
}

// workerBlockers returns the [promotionBlockers] of the live workers.
func (p masterSlot) workerBlockers() condition.List {
	workers := slices.DeleteFunc(p.State.ActiveMembers(), func(m roles.Member) bool {
		return m.ID == p.holder || p.State.Roles[m.ID] != roles.Worker || !p.IsAlive(m.ID)
	})
	return promotionBlockers(p.Input, workers...)
}

// noSuccessorReasons returns the conditions that explain why no worker can be promoted to this master position.
func (p masterSlot) noSuccessorReasons() condition.List {
	return append(condition.NoSuccessor.New().List(), p.workerBlockers()...)
}
