package planner

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// planTiebreaker gives two masters the vote that decides which of them goes on when they lose each other. The site's witness
// keeps it. Without a witness a master does, and the loss of that one is not survived.
func (p *planner) planTiebreaker() {
	tiebreaker := p.State.Tiebreaker
	if !p.State.NeedsTiebreaker() {
		return
	}
	if p.State.Policy.MasterCount() > 2 && !tiebreaker.IsAssigned() && !hasFormed(p.State) {
		return // the third master of a site that forms is on its way
	}
	now := roles.Tiebreaker{}
	if tiebreaker != nil {
		now = *tiebreaker
	}
	next := roles.AssignTiebreaker{N: now.N + 1, Witness: p.State.Policy.Witness}
	if next.Witness == "" {
		next.StoreNode = p.chooseStoreNode(now.StoreNode)
	}
	sameStore := next.Witness == now.Witness && next.StoreNode == now.StoreNode
	// A master that goes on alone needs the vote where it is.
	hasStore := now.StoreNode == "" || p.State.Roles[now.StoreNode].IsMaster()
	needed := now.Stored && hasStore && !allJoined(p.Input)
	switch {
	case sameStore && !now.Exposed:
	case sameStore && needed:
		p.wait("", condition.TiebreakerKeyExposed.New())
	case needed && next.Witness != "":
		p.wait("", condition.TiebreakerMovesToWitness.New("witness", next.Witness))
	case needed:
		p.wait("", condition.TiebreakerMovesToMaster.New("master", next.StoreNode))
	default:
		p.decide(next)
	}
}

// chooseStoreNode returns the master that is to keep the third vote: the one that does, unless it leaves its place and another one
// can take the vote over.
func (p *planner) chooseStoreNode(now roles.NodeID) roles.NodeID {
	masters := p.State.Masters()
	others := slices.DeleteFunc(slices.Clone(masters), func(id roles.NodeID) bool { return p.isLeaving(id) || p.DeadFor(id) > 0 })
	shouldMove := p.isLeaving(now) && len(others) > 0 && allJoined(p.Input)
	switch {
	case slices.Contains(masters, now) && !shouldMove:
		return now
	case len(others) == 0:
		return masters[0]
	}
	// Without the vote the only master could write nothing, were the second one to go away before it has joined.
	return others[max(0, slices.IndexFunc(others, func(id roles.NodeID) bool { return hasJoined(p.Input, id) }))]
}

// isLeaving tells whether a master is to leave its place.
func (p *planner) isLeaving(id roles.NodeID) bool {
	_, requested := p.State.Requests[id]
	return requested || p.State.Replacement.Stops(id) || id == p.surplusMaster()
}

// isWaitingForTiebreaker tells whether a master may not leave its place yet, because the others could neither decide nor write without
// the third vote, and it is about to come to them.
func (p masterSlot) isWaitingForTiebreaker() bool {
	tiebreaker := p.State.Tiebreaker
	storedElsewhere := tiebreaker.IsAssigned() && tiebreaker.Stored && tiebreaker.StoreNode != p.holder
	if storedElsewhere && (tiebreaker.EtcdMember != "" || !p.State.HasEtcd()) {
		return false
	}
	expected := tiebreaker.IsAssigned() || p.State.Policy.MasterCount() <= 2
	return expected && p.State.NeedsTiebreaker() && allJoined(p.Input)
}

func allJoined(in roles.Input) bool {
	return !slices.ContainsFunc(in.State.Masters(), func(id roles.NodeID) bool { return !hasJoined(in, id) })
}
