package planner

import (
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// planControlPlane marks the control plane as formed once all masters are Ready at the same time, and reports the
// missing ones. Before that point losing a master costs no user data; afterwards it might. The mark is therefore
// committed, and the planner never clears it.
func (p *planner) planControlPlane() {
	if !p.State.Policy.Kubernetes || p.State.CAHash() == "" {
		return
	}
	formed := p.State.Epoch.Formed
	masters := desiredMasters(p.State)
	wanted, ready := p.State.Policy.MasterCount(), 0
	absent := make(map[roles.NodeID]condition.Condition)
	for _, id := range masters {
		if absent[id] = notReadyReason(p.Input, id); absent[id].IsZero() {
			ready++
		}
	}
	missingNodes := promotionBatchSize(p.State, len(masters)) - len(p.slot("").successors())
	// After a recovery there may be too few nodes for the configured number of masters. Three Ready masters are enough
	// to hold user data.
	cannotGrow := missingNodes > 0 || !p.State.Policy.DynamicRoles
	smaller := ready >= 3 && ready == len(masters) && cannotGrow
	if !formed && (ready >= wanted || smaller) {
		p.decide(roles.MarkFormed{N: p.State.Epoch.N})
		return
	}
	reported := len(p.Waiting)
	for _, id := range masters {
		// superviseMaster reports a lost master in more detail, unless a replacement is in progress.
		if _, lost := p.slot(id).assessLoss(); !absent[id].IsZero() && (len(lost) == 0 || p.State.Replacement != nil) {
			p.wait(id, absent[id])
		}
	}
	switch open := wanted - len(masters); {
	case open > 0 && missingNodes > 0:
		p.wait("", condition.MasterSlotsRequireNodes.New("open", open, "total", wanted, "missing", missingNodes))
	case open > 0:
		p.wait("", condition.MasterSlotsOpen.New("open", open, "total", wanted))
	}
	switch total := max(wanted, len(masters)); {
	case len(p.Waiting) == reported:
	case formed:
		p.wait("", condition.ControlPlaneDegraded.New("ready", ready, "total", total))
	default:
		p.wait("", condition.TypeSiteForming.Pending("The control plane is forming: {ready} of {total} masters are Ready.",
			"ready", ready, "total", total))
	}
}

// notReadyReason returns no condition for a master that runs the site's cluster and is Ready.
func notReadyReason(in roles.Input, id roles.NodeID) condition.Condition {
	h, watched := in.Health[id]
	generation := in.State.RoleGenerations[id]
	switch {
	case h.Conflict:
		return condition.IdentityConflict.New()
	case !in.IsAlive(id) && watched:
		return condition.NodeUnreachable.New("duration", in.DeadFor(id))
	case !in.IsAlive(id):
		return condition.FactsPending.New()
	case h.CAHash != "" && in.State.CAHash() != "" && h.CAHash != in.State.CAHash():
		return condition.ClusterCAMismatch.New()
	case !h.K8sReady || !in.State.Roles[id].IsMaster() || generation.IsPending():
		return condition.ReadinessPending.New()
	}
	return condition.Condition{}
}
