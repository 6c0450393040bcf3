package planner

import (
	"slices"

	"github.com/muster-edge/muster/roles"
)

// planThirdVote gives two masters the vote that decides which of them goes on when they lose each other. The site's witness
// keeps it. Without a witness a master does, and the loss of that one is not survived.
func (p *planner) planThirdVote() {
	third := p.State.ThirdVote
	if !p.State.WantsThirdVote() || p.State.Policy.Masters() > 2 && !third.Placed() && !hasFormed(p.State) {
		return // the third master of a site that forms is on its way
	}
	now := roles.ThirdVote{}
	if third != nil {
		now = *third
	}
	next := roles.PlaceThirdVote{N: now.N + 1, Witness: p.State.Policy.Witness}
	if next.Witness == "" {
		next.Keeper = p.keeper(now.Keeper)
	}
	samePlace := next.Witness == now.Witness && next.Keeper == now.Keeper
	// A master that goes on alone needs the vote where it is.
	needed := now.Kept && (now.Keeper == "" || p.State.Roles[now.Keeper].IsMaster()) && !allJoined(p.Input)
	switch {
	case samePlace && !now.Exposed:
	case samePlace && needed:
		p.wait("", "a former master knows the key of the third vote. The vote is replaced once both masters are online")
	case needed:
		_, what := next.About(p.State)
		p.wait("", "%s once both masters are there", what)
	default:
		p.decide(next)
	}
}

// keeper returns the master that is to keep the third vote: the one that does, unless it leaves its place and another one
// can take the vote over.
func (p *planner) keeper(now roles.NodeID) roles.NodeID {
	masters := p.State.Holders()
	others := slices.DeleteFunc(slices.Clone(masters), func(id roles.NodeID) bool { return p.leaves(id) || p.SeenDead(id) > 0 })
	switch {
	case slices.Contains(masters, now) && (!p.leaves(now) || len(others) == 0 || !allJoined(p.Input)):
		return now
	case len(others) == 0:
		return masters[0]
	}
	// Without the vote the only master could write nothing, were the second one to go away before it has joined.
	return others[max(0, slices.IndexFunc(others, func(id roles.NodeID) bool { return joined(p.Input, id) }))]
}

// leaves tells whether a master is to leave its place.
func (p *planner) leaves(id roles.NodeID) bool {
	_, asked := p.State.Requests[id]
	r := p.State.Replacement
	return asked || r != nil && r.Old == id && r.Step != roles.StepJoin || id == p.surplus()
}

// awaitsVote tells whether a master may not leave its place yet, because the others could neither decide nor write without
// the third vote, and it is about to come to them.
func (p place) awaitsVote() bool {
	third := p.State.ThirdVote
	there := third.Placed() && third.Kept && third.Keeper != p.holder && (third.Member != "" || !p.State.HasEtcd())
	return !there && p.State.WantsThirdVote() && (third.Placed() || p.State.Policy.Masters() <= 2) && allJoined(p.Input)
}

func allJoined(in roles.Input) bool {
	return !slices.ContainsFunc(in.State.Holders(), func(id roles.NodeID) bool { return !joined(in, id) })
}
