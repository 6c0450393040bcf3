package planner

import (
	"cmp"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// Successor returns the worker that would replace master id now, or "".
func Successor(in roles.Input, id roles.NodeID) roles.NodeID { return masterSlot{in, id}.successor() }

// successor returns the best of the successors, or "".
func (p masterSlot) successor() roles.NodeID {
	if all := p.successors(); len(all) > 0 {
		return all[0]
	}
	return ""
}

// successors returns the live workers that can be promoted to this master position, best first. Among those of the
// site's first hour it prefers static masters, then nodes without pod volumes (which are unavailable while the node
// wipes and rejoins), then Ready nodes, then the earliest to join. Late machines follow by seniority alone: all other
// criteria are a node's own claims, with which an intruder could put itself first.
func (p masterSlot) successors() []roles.NodeID {
	if len(slotHolders(p.State)) > p.State.Policy.MasterCount() {
		return nil // the site is scaling down
	}
	var candidates []roles.Member
	for _, m := range p.State.ActiveMembers() {
		if m.ID != p.holder && canPromote(p.Input, m) {
			candidates = append(candidates, m)
		}
	}
	slices.SortStableFunc(candidates, func(a, b roles.Member) int {
		rank := func(no bool) int {
			if no {
				return 1
			}
			return 0
		}
		if lateA, lateB := a.Admission.IsLate(), b.Admission.IsLate(); lateA || lateB {
			return rank(lateA) - rank(lateB)
		}
		x, y := p.Health[a.ID], p.Health[b.ID]
		return cmp.Or(
			rank(a.StaticRole != roles.Master)-rank(b.StaticRole != roles.Master),
			rank(x.HasVolumes)-rank(y.HasVolumes), rank(!x.K8sReady)-rank(!y.K8sReady),
		)
	})
	ids := make([]roles.NodeID, len(candidates))
	for i, m := range candidates {
		ids[i] = m.ID
	}
	return ids
}

// canPromote reports whether a member is a live worker that may be promoted now.
func canPromote(in roles.Input, m roles.Member) bool {
	s, h := in.State, in.Health[m.ID]
	_, addressed := s.Addresses[m.ID]
	_, requested := s.Requests[m.ID]
	_, _, addressConflict := s.FindAddressConflict(h.Addresses)
	switch {
	case m.Removed, s.Roles[m.ID] != roles.Worker, requested:
		return false
	case !addressed, s.Names[m.ID] == "", addressConflict:
		return false
	case m.StaticRole == roles.Worker, !s.Policy.Auto && m.StaticRole != roles.Master:
		return false
	case !in.IsAlive(m.ID), h.Conflict, h.HoldsLease, h.ShutDown, h.NoFacts:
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
