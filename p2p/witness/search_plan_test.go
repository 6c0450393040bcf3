package witness_test

import (
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/ledger/voter"
)

// planInput is what the ledger's coordinator knows for certain when it changes the voters.
type planInput struct {
	self                         voterID
	current, masters, tiebreaker voters
}

// plan returns every configuration that the product's [voter.Plan] could choose next, whichever voters seem to be
// unreachable.
func (m *model) plan(in planInput) []voters {
	if known, ok := m.plans[in]; ok {
		return known
	}
	var all []voters
	for unreachable := range ((in.current | in.masters | in.tiebreaker) &^ setOf(in.self)).subsets() {
		if next := planOnce(in, unreachable); next != in.current && !slices.Contains(all, next) {
			all = append(all, next)
		}
	}
	m.plans[in] = all
	return all
}

// planOnce follows the plan to its next change of the voters. Non-voters do not count, so the model leaves them out.
func planOnce(in planInput, unreachable voters) voters {
	var servers []raft.Server
	for id := range in.current.members() {
		servers = append(servers, raft.Server{ID: serverID(id), Suffrage: raft.Voter})
	}
	var candidates []voter.Candidate
	for id := range in.masters.members() {
		isCaughtUp := in.current.has(id) || !unreachable.has(id)
		candidates = append(candidates, voter.Candidate{ID: peer.ID(id.String()), Server: serverID(id), CaughtUp: isCaughtUp})
	}
	silent := map[raft.ServerID]time.Time{}
	for id := range (unreachable & in.current & machines).members() {
		silent[serverID(id)] = now
	}
	var tiebreaker voter.Candidate
	for id := range in.tiebreaker.members() {
		tiebreaker = voter.Candidate{Server: serverID(id), CaughtUp: !unreachable.has(id)}
	}
	for range 3 { // a tiebreaker and a master may become non-voters first
		switch step := voter.Plan(servers, serverID(in.self), candidates, silent, tiebreaker); step.Action {
		case voter.AddNonvoter:
			servers = append(servers, raft.Server{ID: step.Server, Suffrage: raft.Nonvoter})
		case voter.Promote:
			return in.current | setOf(voterOf(step.Server))
		case voter.Remove:
			return in.current &^ setOf(voterOf(step.Server))
		}
	}
	return in.current
}

func serverID(id voterID) raft.ServerID {
	if tiebreakers.has(id) {
		return raft.ServerID("third/" + strconv.Itoa(int(id-w1)+1))
	}
	return raft.ServerID(id.String())
}

func voterOf(server raft.ServerID) (id voterID) {
	for serverID(id) != server {
		id++
	}
	return id
}
