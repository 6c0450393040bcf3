package voter

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
)

// Reconcile changes the Raft configuration, one step at a time, until the voters are the masters and the tiebreaker with
// the given number (0 for none). It does nothing except on the coordinator. A new master is added as a non-voter and
// promoted once it has caught up; only then is a former master removed. Reconcile returns the peers that it waits for,
// with the reasons.
func (v *Voter) Reconcile(
	ctx context.Context, masters []peer.ID, tiebreaker int,
) (waiting map[peer.ID]condition.Condition, err error) {
	waiting = map[peer.ID]condition.Condition{}
	term := v.raft.CurrentTerm()
	for range maxChanges {
		if !v.IsReadyLeader() {
			return waiting, nil
		}
		servers := v.Servers()
		unreachable := v.contacts.unreachableVoters()
		candidates, absent := probeCandidates(ctx, v.layer.probe, masters, servers, unreachable, v.raft.LastIndex())
		step := planVerified(ctx, v.layer.probe, servers, v.self, candidates, unreachable, v.tiebreakerCandidate(tiebreaker))
		maps.Copy(waiting, step.Waiting)
		maps.Copy(waiting, absent)
		if step.Action == NoChange {
			return waiting, nil
		}
		if err := v.applyStep(step, term, servers); err != nil {
			return waiting, fmt.Errorf("%s %s: %w", step.Action, step.Server, err)
		}
		v.log.Info("voters changed", "change", string(step.Action), "voter", string(step.Server))
		v.notify()
	}
	return waiting, nil
}

// planVerified is like [Plan], but probes the other voting masters before it removes a voter. After an election, a lost
// master counts as reachable until the first heartbeat to it has timed out. Removing a vote that quorum needs would
// stop the ledger permanently, because Raft uses a new configuration before it is committed.
func planVerified(
	ctx context.Context, probe func(context.Context, peer.ID) (hello, error), servers []raft.Server, self raft.ServerID,
	candidates []Candidate, unreachable map[raft.ServerID]time.Time, tb Candidate,
) Step {
	step := Plan(servers, self, candidates, unreachable, tb)
	if step.Action != Remove || !hasVote(servers, step.Server) {
		return step
	}
	verified := map[raft.ServerID]time.Time{}
	maps.Copy(verified, unreachable)
	for _, s := range servers {
		_, missing := unreachable[s.ID]
		id, isMaster := PeerOf(s.ID)
		isOtherVoter := isMaster && s.Suffrage == raft.Voter && s.ID != self
		if !isOtherVoter || missing {
			continue
		}
		h, err := probe(ctx, id)
		if err != nil || raft.ServerID(h.Server) != s.ID {
			verified[s.ID] = time.Time{}
		}
	}
	if ctx.Err() != nil { // the failed probes say nothing about the voters
		return Step{Waiting: step.Waiting}
	}
	return Plan(servers, self, candidates, verified, tb)
}

// tiebreakerCandidate returns the tiebreaker with a number, or the zero value for 0.
func (v *Voter) tiebreakerCandidate(number int) Candidate {
	if number == 0 {
		return Candidate{}
	}
	tb, _ := v.transport.tiebreakerFor(tiebreakerID(number))
	return Candidate{Server: tb.id, CaughtUp: tb.isReady()}
}

// maxChanges limits the changes per call: two for each of five masters.
const maxChanges = 10

// changeTimeout limits one configuration change, which a quorum must acknowledge.
const changeTimeout = 10 * time.Second

var errOutdatedStep = errors.New("the coordinator or the voters have changed since this step was planned")

// applyStep makes a change that was planned in term, for servers. Planning takes seconds if a probe times out, and
// another coordinator may have led meanwhile.
//
// Raft could compare the configuration's index instead, but v1.7.3 always reports that as 0, which disables the check.
// Raft's safety does not depend on either: it applies each change to the latest configuration, one server at a time.
func (v *Voter) applyStep(step Step, term uint64, servers []raft.Server) error {
	if v.raft.CurrentTerm() != term || !slices.Equal(v.Servers(), servers) {
		return errOutdatedStep
	}
	var err error
	address := raft.ServerAddress(step.Server)
	switch step.Action {
	case AddNonvoter:
		v.contacts.reset(step.Server)
		_, err = doRequest(v.raft, func() raft.IndexFuture { return v.raft.AddNonvoter(step.Server, address, 0, changeTimeout) })
	case Promote:
		_, err = doRequest(v.raft, func() raft.IndexFuture { return v.raft.promote(step.Server, address) })
	case Remove:
		_, err = doRequest(v.raft, func() raft.IndexFuture { return v.raft.RemoveServer(step.Server, 0, changeTimeout) })
	case TransferLeadership:
		err = v.TransferLeadership("")
	}
	return err
}

// promote gives a non-voter its vote, and appends a barrier after that change.
//
// Raft v1.7.3 begins to replicate the change before it counts the new voter, and discards an acknowledgement that
// arrives in between. Only a later entry brings another. In an idle ledger, a promotion that needs this vote would
// otherwise never commit.
func (c *client) promote(server raft.ServerID, address raft.ServerAddress) raft.IndexFuture {
	promoted := c.AddVoter(server, address, 0, changeTimeout)
	c.Barrier(changeTimeout) // only its entry matters, not its result
	return promoted
}

// probeCandidates queries the server ID and last log index of the masters that are non-voters or unreachable. last is
// the coordinator's last log index.
func probeCandidates(
	ctx context.Context, probe func(context.Context, peer.ID) (hello, error), masters []peer.ID,
	servers []raft.Server, unreachable map[raft.ServerID]time.Time, last uint64,
) ([]Candidate, map[peer.ID]condition.Condition) {
	voters := slices.DeleteFunc(slices.Clone(servers), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	absent := map[peer.ID]condition.Condition{}
	var all []Candidate
	for _, id := range masters {
		server, isVoter := findServer(voters, id)
		if _, missing := unreachable[server.ID]; isVoter && !missing {
			all = append(all, Candidate{ID: id, Server: server.ID, CaughtUp: true})
			continue
		}
		h, err := probe(ctx, id)
		p, ok := PeerOf(raft.ServerID(h.Server))
		switch {
		case err == nil && ok && p == id:
			all = append(all, Candidate{ID: id, Server: raft.ServerID(h.Server), CaughtUp: h.LastIndex+MaxLag >= last})
		case isVoter: // an unreachable voter stays a voter
			all = append(all, Candidate{ID: id, Server: server.ID, CaughtUp: true})
		default:
			all = append(all, Candidate{ID: id})
			absent[id] = condition.TypeRoleChanging.Pending(
				"The master will become a ledger voter once its Raft server responds.")
		}
	}
	return all, absent
}

// MaxLag is how many entries a voter may lag and still be considered caught up. It allows for the lag of a follower in
// a site that commits continuously.
const MaxLag = 8
