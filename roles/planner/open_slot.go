package planner

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// canFillSlot tells whether there are fewer masters than asked, and a cluster that another can join: after a recovery,
// or when nobody could take the place of one that was removed. A site without HA has one master for life.
func canFillSlot(s roles.State) bool {
	hasOpenSlot := s.Policy.HA && len(slotHolders(s)) < s.Policy.MasterCount()
	changing := s.IsMigratingToEtcd() || s.Replacement != nil
	awaitsCA := s.Policy.Kubernetes && s.CAHash() == ""
	return hasOpenSlot && !changing && !awaitsCA
}

// promotionBatchSize is two where there is an odd number of masters: one more than that bears no more losses, and
// has one more to lose. Beside the only master of a formed site one comes first, for two have a third vote.
func promotionBatchSize(s roles.State, masters int) int {
	if s.Policy.MasterCount() == 2 || (masters == 1 && hasFormed(s)) {
		return 1
	}
	return 1 + masters%2
}

// hasFormed tells whether a cluster has, which nobody knows of a site without Kubernetes.
func hasFormed(s roles.State) bool { return s.Policy.Kubernetes && s.IsFormed() }

// planOpenSlot makes workers masters. Who joins has to find all members of etcd there, or it is not let in.
func (p *planner) planOpenSlot() {
	if !canFillSlot(p.State) {
		return
	}
	open := p.slot("")
	masters, workers := slotHolders(p.State), open.successors()
	due := promotionBatchSize(p.State, len(masters))
	switch {
	case len(workers) < due:
		if blockers := open.workerBlockers(); len(blockers) > 0 {
			p.wait("", append(condition.MasterSlotUnfilled.New().List(), blockers...)...)
		}
	case !p.State.Policy.DynamicRoles:
		p.wait("", condition.PromotionDisabled.New("worker", workers[0]))
	case slices.ContainsFunc(masters, func(id roles.NodeID) bool { return !hasJoined(p.Input, id) }):
		// planControlPlane names it.
	default:
		for _, id := range workers[:due] {
			p.decide(roles.Promote{ID: id, Reason: "a master's place was open"})
		}
	}
}

// hasJoined tells whether a master votes, on decisions and in etcd.
func hasJoined(in roles.Input, id roles.NodeID) bool {
	h := in.Health[id]
	if !in.IsAlive(id) || h.Conflict || !h.Voter {
		return false
	}
	return !in.State.HasEtcd() || (h.EtcdServing && !h.EtcdLearner)
}

// hasOpenSlot reports whether there are fewer masters than asked. A site without HA has one master for life: nobody
// can join its datastore.
func hasOpenSlot(s roles.State) bool {
	return s.Policy.HA && !s.IsMigratingToEtcd() && len(desiredMasters(s)) < s.Policy.MasterCount()
}
