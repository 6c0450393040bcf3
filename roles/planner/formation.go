package planner

import (
	"fmt"

	"github.com/muster-edge/muster/roles"
)

// planControlPlane marks the control plane as formed once all masters are Ready at the same time, and says which are
// missing. Until then the loss of a master costs nobody's data, afterwards a dead master is somebody's: hence the mark
// is committed, and never taken back.
func (p *planner) planControlPlane() {
	if !p.State.Policy.Kubernetes || p.State.CAHash() == "" {
		return
	}
	formed := p.State.Epoch.Formed
	masters := desiredMasters(p.State)
	wanted, ready := p.State.Policy.MasterCount(), 0
	absent := make(map[roles.NodeID]string)
	for _, id := range masters {
		if absent[id] = notReadyReason(p.Input, id); absent[id] == "" {
			ready++
		}
	}
	missingNodes := promotionBatchSize(p.State, len(masters)) - len(p.slot("").successors())
	// After a recovery there may be too few nodes for all places: three that are Ready are somebody's cluster.
	smaller := ready >= 3 && ready == len(masters) && (missingNodes > 0 || !p.State.Policy.DynamicRoles)
	if !formed && (ready >= wanted || smaller) {
		p.decide(roles.MarkFormed{N: p.State.Epoch.N})
		return
	}
	status := "has formed"
	if !formed {
		status = "is forming"
	}
	for _, id := range masters {
		// Of a master that is lost superviseMaster says more, unless a replacement is under way.
		if _, lost := p.slot(id).assessLoss(); absent[id] != "" && (lost == "" || p.State.Replacement != nil) {
			p.wait(id, "%s; the control plane %s, %d of %d masters are Ready", absent[id], status, ready, wanted)
		}
	}
	if missing := wanted - len(masters); missing > 0 {
		help := ""
		if missingNodes > 0 {
			help = ", and " + pluralize(missingNodes, "more node") + " must come to fill them"
		}
		p.wait("", "%d of %d masters' places are open%s: the control plane %s, %d of %d masters are Ready", missing,
			wanted, help, status, ready, wanted)
	}
}

// notReadyReason returns "" for a master that runs the site's cluster and is Ready.
func notReadyReason(in roles.Input, id roles.NodeID) string {
	h, watched := in.Health[id]
	switch {
	case h.Conflict:
		return "two live machines hold its key"
	case !in.IsAlive(id) && watched:
		return fmt.Sprintf("it has been dead for %s", wholeSeconds(in.DeadFor(id)))
	case !in.IsAlive(id):
		return "nothing was heard of it yet"
	case h.CAHash != "" && in.State.CAHash() != "" && h.CAHash != in.State.CAHash():
		return "it runs a Kubernetes cluster with another CA than the site's: reset the node"
	case !h.K8sReady || !in.State.Roles[id].IsMaster() || in.State.RoleGenerations[id].Cleared < in.State.RoleGenerations[id].N:
		return "it is not Ready yet"
	default:
		return ""
	}
}
