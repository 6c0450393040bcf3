package planner

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/roles"
)

// planRequest begins what somebody asks for a node, if anything, or says why not.
func (p *planner) planRequest(id roles.NodeID) {
	request, requested := p.State.Requests[id]
	if !requested {
		return
	}
	if !p.State.IsMember(id) || request == roles.RequestReplace && p.State.Roles[id] == roles.Worker {
		p.decide(roles.DropRequest{ID: id})
		return
	}
	if p.State.Roles[id].IsMaster() && p.slot(id).isWaitingForTiebreaker() {
		p.wait(id, "a request to %s it waits until the other master has the third vote", request)
		return
	}
	if reason := RefusalReason(p.Input, id, request); reason != "" {
		p.wait(id, "a request to %s it is refused: %s", request, reason)
		return
	}
	if r := p.State.Replacement; r != nil && (r.Step != roles.StepJoin || r.Successor != id) {
		return // its turn comes
	}
	r := roles.Replacement{
		Old: id, EtcdMember: p.Health[id].EtcdMember, Survivor: p.slot(id).survivor(true), Step: roles.StepRemove,
		RemoveNode: request != roles.RequestReplace, Request: request, Reason: "asked to " + string(request),
	}
	if request == roles.RequestLeave {
		r.Request = roles.RequestRemove // the wish was the node's own, and is the site's now
	}
	if slices.Contains(slotHolders(p.State), id) {
		r.Successor = p.slot(id).successor()
	}
	p.decide(roles.OpenReplacement{Replacement: r})
}

// RefusalReason says why what is asked for a node cannot be done now, "" if it can.
func RefusalReason(in roles.Input, id roles.NodeID, request roles.Request) string {
	s, role, p := in.State, in.State.Roles[id], masterSlot{in, id}
	holds := slices.Contains(slotHolders(s), id)
	switch {
	case !s.IsMember(id):
		return "it is not a member of the site"
	case in.Health[id].HoldsLease && in.IsAlive(id) && holds:
		return "it restarts now: wait until it is back"
	case holds && p.restartingPeer() != "":
		return fmt.Sprintf("%s restarts: wait until it is back", s.DisplayName(p.restartingPeer()))
	case request == roles.RequestReplace && !role.IsMaster():
		return fmt.Sprintf("it is %s, and only a master is replaced", cmp.Or(string(role), "without a role"))
	case !holds:
		return ""
	case len(slotHolders(s)) == 1:
		return "it is the only master: the cluster would go with it"
	case s.Epoch != nil && s.Epoch.Init == id && s.CAHash() == "":
		return "it is initialising the cluster"
	case p.removalBlocker(true) != "":
		return p.removalBlocker(true)
	case request == roles.RequestReplace && p.successor() == "" && p.survivor(true) == "":
		return p.noSuccessorReason()
	}
	return ""
}
