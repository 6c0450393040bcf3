package ledger

import (
	"errors"

	"github.com/libp2p/go-libp2p/core/peer"
)

// Status is this node's view of the ledger, for `muster status` and `muster why`.
type Status struct {
	Site   Site
	Voter  bool
	Voters []peer.ID
	// AwaitsVote is set if this node runs Raft without a vote, because it was just promoted or has lost its log.
	AwaitsVote bool
	// HasQuorum is set if the ledger can commit, as far as this node knows.
	HasQuorum bool
	// Solo is set if this node is one of two masters and commits without the other. The other master lacks those
	// entries, so nothing can commit while this node is down.
	Solo bool
	// Tiebreaker is the number of the tiebreaker in this master's Raft configuration, or 0. It begins as a non-voter.
	Tiebreaker      int
	TiebreakerVotes bool
	Index           uint64

	// Upstream is the node that this one replicates from. It is empty on the coordinator, or if there is none.
	Upstream peer.ID
	// Lag is how far the replica is behind the index that its upstream last reported.
	Lag uint64
	// UnverifiedIndex is the highest index that workers report. It is 0 if that is not ahead of Index, or if there is
	// a coordinator.
	UnverifiedIndex uint64

	// Superseded is a valid newer generation (see [Ledger.Successors]), or 0 if none is known.
	Superseded uint64
	// Yielded is set if this node has permanently accepted the generation in Superseded and is waiting for its
	// snapshot.
	Yielded bool
	// WriteErr is the error that prevents writing the replica or the Raft term.
	WriteErr error
	// IsDiskHung is the result of [Config.IsDiskHung].
	IsDiskHung bool
}

// Status returns the locally known status, without contacting any peer.
func (l *Ledger) Status() Status {
	s := Status{
		Site:     l.site,
		Voter:    l.currentVoter() != nil,
		Voters:   l.Voters(),
		Index:    l.Index(),
		WriteErr: l.replica.Err(),
	}
	_, s.HasQuorum = l.Coordinator()
	l.fillStatus(&s)
	s.IsDiskHung = l.cfg.IsDiskHung != nil && l.cfg.IsDiskHung()
	s.Superseded = max(l.surveyor.superseded.Load(), l.raftNode.superseded)
	s.Yielded = l.raftNode.superseded > 0
	if v := l.currentVoter(); v != nil {
		s.WriteErr = errors.Join(s.WriteErr, v.Err())
		// A leader without quorum steps down within its lease.
		s.HasQuorum = s.HasQuorum || v.IsLeader()
		s.AwaitsVote = !v.HasVote()
		s.Solo = v.IsSolo()
		s.Tiebreaker, s.TiebreakerVotes = v.Tiebreaker()
	}
	return s
}

func (f *followClient) fillStatus(s *Status) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s.Upstream = f.server
	if f.server != "" && f.lastStatus.Index > s.Index {
		s.Lag = f.lastStatus.Index - s.Index
	}
	if f.unverifiedIndex > s.Index && !s.HasQuorum {
		s.UnverifiedIndex = f.unverifiedIndex
	}
}
