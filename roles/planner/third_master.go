package planner

import (
	"slices"

	"github.com/muster-edge/muster/roles"
)

// A site that grows from two masters keeps its tiebreaker until a third master votes. If the third took the place of one
// of the pair meanwhile, the witness would take its acknowledgements as proof that the missing master is in sync. So a
// third master joins only a complete pair, and neither of the pair leaves until the tiebreaker or the third is gone.

// thirdMaster returns the master that a site has in addition to the two of its tiebreaker, or "".
func thirdMaster(s roles.State) roles.NodeID {
	holders := slotHolders(s)
	if !s.Tiebreaker.IsAssigned() || len(holders) <= 2 {
		return ""
	}
	return slices.DeleteFunc(holders, s.Tiebreaker.Serves)[0]
}

// isPairIncomplete reports whether there is a tiebreaker, and either it or one of its masters is leaving or missing.
func isPairIncomplete(in roles.Input) bool {
	s := in.State
	isMissing := func(id roles.NodeID) bool { return !hasJoined(in, id) || s.Replacement.Stops(id) }
	return s.HasFormerTiebreaker() || (s.Tiebreaker.IsAssigned() && slices.ContainsFunc(s.Tiebreaker.Masters[:], isMissing))
}

// tiebreakerBlocksGrowth reports whether the tiebreaker keeps the site from gaining a master now.
func tiebreakerBlocksGrowth(in roles.Input) bool {
	return isPairIncomplete(in) || (in.State.Tiebreaker.IsAssigned() && len(in.State.Masters()) > 2)
}

// tiebreakerBlocksRemoval reports whether the holder is one of the tiebreaker's masters, and a third votes or is about
// to. A master that was demoted may still vote in the ledger. A working master also stays while the tiebreaker retires,
// because the other cannot count on its vote.
func (p masterSlot) tiebreakerBlocksRemoval() bool {
	t := p.State.Tiebreaker
	hasThird := thirdMaster(p.State) != ""
	for id, h := range p.Health {
		hasThird = hasThird || (h.Voter && !t.Serves(id))
	}
	isRetiring := t.IsAssigned() && t.Retiring && hasJoined(p.Input, p.holder)
	return t.Serves(p.holder) && (hasThird || isRetiring)
}

// strandedThird returns the third master if it cannot finish joining, because one of the pair is lost or corrupt. It
// must be demoted before that one can be replaced.
func strandedThird(in roles.Input) roles.NodeID {
	third := thirdMaster(in.State)
	hasFailed := func(id roles.NodeID) bool { return in.DeadFor(id) >= lossTimeout(in.State) || in.Health[id].Corrupt }
	if third == "" || hasJoined(in, third) || !slices.ContainsFunc(in.State.Tiebreaker.Masters[:], hasFailed) {
		return ""
	}
	return third
}
