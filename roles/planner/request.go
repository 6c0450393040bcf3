package planner

import (
	"cmp"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// planRequest starts the pending request for a node, if any, or reports what blocks it.
func (p *planner) planRequest(id roles.NodeID) {
	request, requested := p.State.Requests[id]
	if !requested {
		return
	}
	if !p.State.IsMember(id) || (request == roles.RequestReplace && p.State.Roles[id] == roles.Worker) {
		p.decide(roles.DropRequest{ID: id})
		return
	}
	if blockers := RequestBlockers(p.Input, id, request); len(blockers) > 0 {
		p.wait(id, append(condition.TypeRoleChangeBlocked.Warning("The {request} request for the node is blocked.",
			"request", request).List(), blockers...)...)
		return
	}
	if r := p.State.Replacement; r != nil && (r.Step != roles.StepJoin || r.Successor != id) {
		return // wait for the open replacement
	}
	r := roles.Replacement{
		Old: id, EtcdMember: p.Health[id].EtcdMember, Survivor: p.slot(id).survivor(true), Step: roles.StepRemove,
		RemoveNode: request != roles.RequestReplace, Request: request, Reason: string(request) + " requested",
	}
	if request == roles.RequestLeave {
		r.Request = roles.RequestRemove // the site now owns the node's own request
	}
	if slices.Contains(slotHolders(p.State), id) {
		r.Successor = Successor(p.Input, id, request)
	}
	p.decide(roles.OpenReplacement{Replacement: r})
}

// RequestBlockers returns why a request for a node cannot be carried out now, or nothing if it can.
func RequestBlockers(in roles.Input, id roles.NodeID, request roles.Request) condition.List {
	s, role, p := in.State, in.State.Roles[id], masterSlot{in, id}
	holds := slices.Contains(slotHolders(s), id)
	isRestarting := in.Health[id].MayBeRebooting() && s.Reassignments.Due != roles.Reassignment{ID: id, Role: roles.Worker}
	switch {
	case !s.IsMember(id):
		return condition.NotMember.New().List()
	case isRestarting && in.IsAlive(id) && holds:
		return condition.MasterRebooting.New("master", id).List()
	case holds && p.restartingPeer() != "":
		return condition.MasterRebooting.New("master", p.restartingPeer()).List()
	case request == roles.RequestReplace && !role.IsMaster():
		return condition.NotMaster.New("role", cmp.Or(role, "none")).List()
	case !holds:
		return nil
	case len(slotHolders(s)) == 1:
		return condition.TypeRoleChangeBlocked.Warning(
			"The node is the only master, so the cluster would be lost with it.").List()
	case p.isInitialising():
		return condition.TypeRoleChangeBlocked.Pending("The node is initialising the cluster.").List()
	case !p.removalBlocker(true).IsZero():
		return p.removalBlocker(true).List()
	case !in.IsAlive(id) && p.canStayOpen(), !in.Health[id].EtcdServing && p.survivor(true) != "":
		return nil
	case request == roles.RequestReplace && p.successor() == "":
		return p.noSuccessorReasons()
	}
	return nil
}
