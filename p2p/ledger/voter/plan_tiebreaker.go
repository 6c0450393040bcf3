package voter

import (
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/api/condition"
)

// maxMastersWithTiebreaker limits the masters that may vote alongside a tiebreaker. With four, two masters and the
// tiebreaker could commit an entry, and the other two and the tiebreaker could then elect a leader that lacks it.
const maxMastersWithTiebreaker = 3

// planTiebreaker returns next, or a change of the tiebreakers that must precede it. tb becomes a voter before its second
// master does. Any other tiebreaker counts until the masters have quorum without it.
func planTiebreaker(next Step, masters, tiebreakers []raft.Server, unreachable map[raft.ServerID]time.Time, tb Candidate) Step {
	voters, live := countVoters(masters, unreachable)
	for _, s := range tiebreakers {
		isDispensable := s.Suffrage != raft.Voter || live > voters/2
		if s.ID != tb.Server && isDispensable {
			return Step{Action: Remove, Server: s.ID, Waiting: next.Waiting}
		}
	}
	if slices.ContainsFunc(tiebreakers, func(s raft.Server) bool { return s.Suffrage == raft.Voter }) {
		_, isDead := unreachable[next.Server]
		removesLiveVoter := next.Action == Remove && hasVote(masters, next.Server) && !isDead
		switch {
		case next.Action == Promote && voters == maxMastersWithTiebreaker:
			return postpone(next, condition.VoterAwaitsTiebreaker)
		case removesLiveVoter && voters == 2 && !tb.CaughtUp: // the remaining master would need the witness
			return postpone(next, condition.VoterStillRequired)
		}
		return next
	}
	switch {
	case tb.Server == "" || voters > 2:
	case len(tiebreakers) == 0:
		return Step{Action: AddNonvoter, Server: tb.Server, Waiting: next.Waiting}
	case tb.CaughtUp:
		return Step{Action: Promote, Server: tb.Server, Waiting: next.Waiting}
	case next.Action == Promote && voters == 1: // two voters tolerate fewer failures than one
		return postpone(next, condition.VoterAwaitsTiebreaker)
	}
	return next
}

// postpone returns a step that changes nothing, and says why next waits.
func postpone(next Step, reason condition.Code) Step {
	waiting := maps.Clone(next.Waiting)
	if id, ok := PeerOf(next.Server); ok {
		waiting[id] = reason.New()
	}
	return Step{Waiting: waiting}
}
