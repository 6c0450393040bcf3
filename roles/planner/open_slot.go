package planner

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// canFillSlot reports whether there is a master vacancy and the cluster can accept another master. Vacancies arise
// after a recovery, or when a removed master had no successor. A site without HA always has one master.
func canFillSlot(s roles.State) bool {
	hasOpenSlot := s.Policy.HA && len(slotHolders(s)) < s.Policy.MasterCount()
	changing := s.IsMigratingToEtcd() || s.Replacement != nil
	awaitsCA := s.Policy.Kubernetes && s.CAHash() == ""
	return hasOpenSlot && !changing && !awaitsCA
}

// promotionBatchSize returns how many workers to promote together. With an odd number of masters it is two, because one
// more would add a point of failure but no fault tolerance. A site that is configured for two has a tiebreaker instead.
func promotionBatchSize(s roles.State, masters int) int {
	if s.Policy.MasterCount() == 2 {
		return 1
	}
	return 1 + masters%2
}

// planOpenSlot promotes workers to fill master vacancies. A new master can join etcd only while all members are up.
func (p *planner) planOpenSlot() {
	if !canFillSlot(p.State) {
		return
	}
	open := p.slot("")
	masters, workers := slotHolders(p.State), open.successors()
	due := promotionBatchSize(p.State, len(masters))
	switch {
	case tiebreakerBlocksGrowth(p.Input):
		p.wait("", condition.TiebreakerRetiring.New())
	case len(workers) < due:
		if blockers := open.workerBlockers(); len(blockers) > 0 {
			p.wait("", append(condition.MasterSlotUnfilled.New().List(), blockers...)...)
		}
	case !p.State.Policy.DynamicRoles:
		p.wait("", condition.PromotionDisabled.New("worker", workers[0]))
	case slices.ContainsFunc(masters, func(id roles.NodeID) bool { return !hasJoined(p.Input, id) }):
		// planControlPlane reports the master that has not joined, so no condition is needed here.
	default:
		for _, id := range workers[:due] {
			p.decide(roles.Promote{ID: id, Reason: "fills a master vacancy"})
		}
	}
}

// hasJoined reports whether a master is a voter in both the ledger and etcd.
func hasJoined(in roles.Input, id roles.NodeID) bool {
	h := in.Health[id]
	if !in.IsAlive(id) || h.Conflict || !h.Voter {
		return false
	}
	isEtcdVoter := h.EtcdServing && !h.EtcdLearner && !in.State.RoleGenerations[id].IsPending()
	return isEtcdVoter || !in.State.HasEtcd()
}
