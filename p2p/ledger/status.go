package ledger

import (
	"errors"

	"github.com/libp2p/go-libp2p/core/peer"
)

// Status is what a node can say about the ledger, for status and why.
type Status struct {
	Site   Site
	Voter  bool
	Voters []peer.ID
	// HasQuorum: decisions can be made, as far as this node knows.
	HasQuorum bool
	// Solo: this node decides without the other one of two masters. That one lacks what was decided since, so nobody
	// decides while this node is away.
	Solo bool
	// Tiebreakers are the numbers of the third voters that count beside two masters, as far as a master knows: mostly one, and
	// two while one takes the other's place.
	Tiebreakers []int
	Index       uint64

	// Upstream is the node that feeds the local copy, "" when nobody does or this node is the coordinator.
	Upstream peer.ID
	// Lag is how many indices the copy lacks of what its server last announced.
	Lag uint64
	// UnverifiedIndex is the highest index that approved workers report. It is 0 if that is not ahead of Index, or if there is
	// a coordinator.
	UnverifiedIndex uint64

	// Superseded is a valid generation higher than ours (see Successors): this copy is history. 0: none seen.
	Superseded uint64
	// Yielded: this node has given way to it for good and waits for its copy.
	Yielded bool
	// WriteErr is what keeps the copy, or Raft's term, from being written to disk.
	WriteErr error
}

// Status returns what is known now. It asks nobody.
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
	s.Superseded = max(l.surveyor.superseded.Load(), l.raftNode.superseded)
	s.Yielded = l.raftNode.superseded > 0
	if v := l.currentVoter(); v != nil {
		s.WriteErr = errors.Join(s.WriteErr, v.Err())
		// A leader without one steps down within its lease.
		s.HasQuorum = s.HasQuorum || v.IsLeader()
		s.Solo = v.IsSolo()
		s.Tiebreakers = v.Tiebreakers()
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
