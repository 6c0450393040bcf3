package voter

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
)

// Reconcile makes the masters the voters, one change at a time, on the coordinator; elsewhere it does nothing. A new master is
// let in to listen, gets its vote when it has caught up, and only then is one that is no master any more sent away
// (history S9). It returns the peers that it waits for, and why.
func (v *Voter) Reconcile(ctx context.Context, masters []peer.ID) (waiting map[peer.ID]condition.Condition, err error) {
	waiting = map[peer.ID]condition.Condition{}
	for range maxChanges {
		if !v.IsReadyLeader() {
			return waiting, nil
		}
		f := v.raft.GetConfiguration()
		if err := f.Error(); err != nil {
			return waiting, fmt.Errorf("read the voters: %w", err)
		}
		servers := f.Configuration().Servers
		candidates, absent := probeCandidates(ctx, v.layer.probe, masters, servers, v.contacts.unreachableVoters(), v.raft.LastIndex())
		step := Plan(servers, v.self, candidates, v.contacts.unreachableVoters(), v.tiebreakerCandidate())
		maps.Copy(waiting, step.Waiting)
		maps.Copy(waiting, absent)
		if step.Action == NoChange {
			return waiting, nil
		}
		if err := v.applyStep(step, f.Index()); err != nil {
			return waiting, fmt.Errorf("%s %s: %w", step.Action, step.Server, err)
		}
		v.log.Info("voters changed", "change", string(step.Action), "voter", string(step.Server))
		v.notify()
	}
	return waiting, nil
}

// tiebreakerCandidate returns the voter that two masters are to have beside them, if the site has one.
func (v *Voter) tiebreakerCandidate() Candidate {
	id := v.transport.witnesses.desiredID()
	tb, ok := v.transport.tiebreakerFor(id)
	return Candidate{Server: id, CaughtUp: ok && tb.isReady()}
}

// maxChanges bounds the changes of one call: two for each of five masters.
const maxChanges = 10

// changeTimeout bounds one change, which a majority has to acknowledge.
const changeTimeout = 10 * time.Second

func (v *Voter) applyStep(step Step, index uint64) error {
	var err error
	address := raft.ServerAddress(step.Server)
	switch step.Action {
	case AddNonvoter:
		v.contacts.reset(step.Server)
		_, err = doRequest(v.raft, func() raft.IndexFuture { return v.raft.AddNonvoter(step.Server, address, index, changeTimeout) })
	case Promote:
		_, err = doRequest(v.raft, func() raft.IndexFuture { return v.raft.AddVoter(step.Server, address, index, changeTimeout) })
	case Remove:
		_, err = doRequest(v.raft, func() raft.IndexFuture { return v.raft.RemoveServer(step.Server, index, changeTimeout) })
	case TransferLeadership:
		err = v.TransferLeadership("")
	}
	return err
}

// probeCandidates asks the masters that do not vote, or do not answer as the voters
// that they are, which storage they have and how far it is. Last is where the coordinator's log ends.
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
		probeCtx, cancel := context.WithTimeout(ctx, helloTimeout)
		h, err := probe(probeCtx, id)
		cancel()
		p, ok := PeerOf(raft.ServerID(h.Server))
		switch {
		case err == nil && ok && p == id:
			all = append(all, Candidate{ID: id, Server: raft.ServerID(h.Server), CaughtUp: h.LastIndex+MaxLag >= last})
		case isVoter: // a voter that is merely away keeps its seat
			all = append(all, Candidate{ID: id, Server: server.ID, CaughtUp: true})
		default:
			all = append(all, Candidate{ID: id})
			absent[id] = condition.VoterNotResponding.New()
		}
	}
	return all, absent
}

// MaxLag is by how many entries a voter may be behind and count as caught up:
// fewer than any follower is behind in a site that decides all the time.
const MaxLag = 8
