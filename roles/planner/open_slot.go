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
	masters, workers := slotHolders(p.State), p.nextPromotions()
	switch {
	case tiebreakerBlocksGrowth(p.Input):
		p.wait("", condition.TiebreakerRetiring.New())
	case len(workers) == 0:
		if blockers := p.slot("").workerBlockers(); len(blockers) > 0 {
			p.wait("", append(condition.MasterSlotUnfilled.New().List(), blockers...)...)
		}
	case !p.State.Policy.DynamicRoles:
		p.wait("", condition.PromotionDisabled.New("worker", workers[0]))
	case slices.ContainsFunc(masters, func(id roles.NodeID) bool { return !hasJoined(p.Input, id) }):
		// planControlPlane reports the master that has not joined, so no condition is needed here.
	case !mayHavePods(p.State), !slices.ContainsFunc(workers, p.isWorking):
		for _, id := range workers {
			p.promote(id)
		}
	case p.isPromotionOverdue(workers[0]), !p.isWorking(workers[0]):
		p.promote(workers[0])
	default:
		p.resize = roles.Promotion(workers[0])
	}
}

// nextPromotions returns the workers for the next batch of vacancies, or none if there are too few.
func (p *planner) nextPromotions() []roles.NodeID {
	masters := len(slotHolders(p.State))
	if masters >= p.State.Policy.MasterCount() {
		return nil
	}
	if due, workers := promotionBatchSize(p.State, masters), p.slot("").successors(); len(workers) >= due {
		return workers[:due]
	}
	return nil
}

// isPromotionOverdue reports whether a site that is a master short has waited too long for a worker's lease, because of
// a gate or a budget. After a power cut it would have a successor by now, so the worker becomes one.
func (p *planner) isPromotionOverdue(id roles.NodeID) bool {
	return p.State.IsMasterShort() && p.State.Reassignments.Due == roles.Promotion(id) && p.DueFor >= readyTimeout
}

// promote fills a vacancy. A preferred worker that could not fill it in time counts as failed, or else the role would
// move again as soon as that one is back.
func (p *planner) promote(id roles.NodeID) {
	chosen, _ := p.State.Member(id)
	for _, m := range workersByRank(p.Input) {
		isPassedOver := rankOf(p.State, m) > rankOf(p.State, chosen) && p.hasFailed(m.ID)
		if isPassedOver && p.State.IsMasterShort() {
			p.recordFailure(m.ID)
		}
	}
	p.decide(roles.Promote{ID: id, Reason: "fills a master vacancy"})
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
