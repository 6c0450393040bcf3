package voter

import (
	"maps"
	"time"

	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/api/condition"
)

// maxMastersWithTiebreaker is with how many masters a third may vote. With four of them a decision could count that two masters
// and the third have, and then the other two and the third could elect a leader without it.
const maxMastersWithTiebreaker = 3

// planTiebreaker returns the next change of the masters' votes, or one of the third's that has to come first. Two masters have
// a third voter beside them, so that either one can go on without the other. It gets its vote before there are two, and
// loses it after.
func planTiebreaker(next Step, masters, tiebreakers []raft.Server, unreachable map[raft.ServerID]time.Time, tb Candidate) Step {
	before, live := countVoters(masters, unreachable)
	after := votersAfter(next, masters, before)
	_, dead := unreachable[next.Server]
	dead = dead && next.Action == Remove // it goes first, as among masters

	var voting, nonvoter raft.ServerID
	for _, s := range tiebreakers {
		switch {
		case s.Suffrage == raft.Voter:
			voting = s.ID
		case s.ID == tb.Server && after == 2:
			nonvoter = s.ID
		default:
			return Step{Action: Remove, Server: s.ID, Waiting: next.Waiting}
		}
	}
	wanted := after == 2 && tb.Server != ""
	if wanted && voting != tb.Server && nonvoter == "" {
		return Step{Action: AddNonvoter, Server: tb.Server, Waiting: next.Waiting}
	}
	if voting == "" {
		switch {
		case !wanted || dead:
			return next
		case tb.CaughtUp:
			return Step{Action: Promote, Server: tb.Server, Waiting: next.Waiting}
		case before != 2:
			return waitForTiebreaker(next) // one vote, or three, survive more than two
		}
		return next
	}
	ready := voting == tb.Server && tb.CaughtUp
	unneeded := next.Action == NoChange && before != 2
	blocking := after == 1 && !dead && !ready                // the master that is left would need it, and it does not answer
	replaced := wanted && voting != tb.Server && tb.CaughtUp // the new one takes its place
	removable := unneeded || blocking || replaced
	if after > maxMastersWithTiebreaker || (removable && live > before/2) {
		return Step{Action: Remove, Server: voting, Waiting: next.Waiting}
	}
	return next
}

// votersAfter is how many masters vote after a step.
func votersAfter(next Step, masters []raft.Server, before int) int {
	switch {
	case next.Action == Promote:
		return before + 1
	case next.Action == Remove && hasVote(masters, next.Server):
		return before - 1
	}
	return before
}

// waitForTiebreaker has a step wait for the third's ballot to answer.
func waitForTiebreaker(next Step) Step {
	reason := condition.VoterAwaitsWitness.New()
	if next.Action == Remove {
		reason = condition.VoterRemovalAwaitsWitness.New()
	}
	waiting := maps.Clone(next.Waiting)
	if id, ok := PeerOf(next.Server); ok {
		waiting[id] = reason
	}
	return Step{Waiting: waiting}
}
