package voter

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
)

// Candidate is a master and its Raft server ID. Server is empty if the master has not responded.
type Candidate struct {
	ID       peer.ID
	Server   raft.ServerID
	CaughtUp bool
}

// Action is a kind of membership change.
type Action string

const (
	NoChange           Action = ""
	AddNonvoter        Action = "add non-voter"
	Promote            Action = "promote"
	Remove             Action = "remove voter"
	TransferLeadership Action = "transfer leadership from"
)

// Step is the next change of the voters. Waiting has the peers that block further changes, and why.
type Step struct {
	Action  Action
	Server  raft.ServerID
	Waiting map[peer.ID]condition.Condition
}

// Plan returns the next change towards a configuration in which the candidates are the voters. It is pure, and exported
// for package e2e/sim. unreachable holds the servers that miss the coordinator's heartbeats. tb is the tiebreaker that
// should vote, which has no peer ID, or the zero Candidate if none should.
func Plan(
	servers []raft.Server, self raft.ServerID, candidates []Candidate, unreachable map[raft.ServerID]time.Time, tb Candidate,
) Step {
	masters := slices.DeleteFunc(slices.Clone(servers), isTiebreaker)
	tiebreakers := slices.DeleteFunc(slices.Clone(servers), func(s raft.Server) bool { return !isTiebreaker(s) })
	tiebreakerVotes := 0
	if tb.CaughtUp && hasVote(tiebreakers, tb.Server) {
		tiebreakerVotes = 1
	}
	return planTiebreaker(planMasters(masters, self, candidates, unreachable, tiebreakerVotes), masters, tiebreakers, unreachable, tb)
}

func planMasters(
	servers []raft.Server, self raft.ServerID, candidates []Candidate, unreachable map[raft.ServerID]time.Time, tiebreakerVotes int,
) Step {
	step := Step{Waiting: map[peer.ID]condition.Condition{}}
	wanted := map[raft.ServerID]bool{}
	complete := true
	for _, c := range candidates {
		if c.Server == "" {
			complete = false
			continue
		}
		wanted[c.Server] = true
		switch {
		case !hasServer(servers, c.Server):
			step.Action, step.Server = AddNonvoter, c.Server
			return step
		case !hasVote(servers, c.Server) && !c.CaughtUp:
			complete = false
			step.Waiting[c.ID] = condition.TypeRoleChanging.Pending(
				"The master will become a voter once it has caught up with the ledger.")
		}
	}
	voters, live := countVoters(servers, unreachable)
	// New voters accept Raft streams only from masters, so a demoted coordinator cannot add them.
	if !wanted[self] {
		for _, s := range servers {
			if _, missing := unreachable[s.ID]; wanted[s.ID] && s.Suffrage == raft.Voter && !missing {
				step.Action, step.Server = TransferLeadership, self
				return step
			}
		}
	}
	// Remove an unreachable voter before promoting its replacement, and a live one afterwards, so that one more failure
	// never costs the quorum.
	deferred := Step{Waiting: step.Waiting}
	for _, s := range servers {
		_, missing := unreachable[s.ID]
		id, _ := PeerOf(s.ID)
		switch {
		case wanted[s.ID]:
		case s.Suffrage != raft.Voter, complete && missing && s.ID != self:
			step.Action, step.Server = Remove, s.ID
			return step
		case !complete:
			// Its vote may be needed until a replacement is ready.
		case s.ID == self:
		case live+tiebreakerVotes-1 <= (voters+tiebreakerVotes-1)/2:
			step.Waiting[id] = condition.VoterStillRequired.New()
		case deferred.Action == NoChange:
			deferred.Action, deferred.Server = Remove, s.ID
		}
	}
	for _, c := range candidates {
		if hasServer(servers, c.Server) && !hasVote(servers, c.Server) && c.CaughtUp {
			step.Action, step.Server = Promote, c.Server
			return step
		}
	}
	return deferred
}

// countVoters returns how many servers vote, and how many of those are reachable.
func countVoters(servers []raft.Server, unreachable map[raft.ServerID]time.Time) (voters, live int) {
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			voters++
			if _, missing := unreachable[s.ID]; !missing {
				live++
			}
		}
	}
	return voters, live
}

func hasServer(servers []raft.Server, id raft.ServerID) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == id })
}

func hasVote(servers []raft.Server, id raft.ServerID) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return s.ID == id && s.Suffrage == raft.Voter })
}
