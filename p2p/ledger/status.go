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
	// Quorum: decisions can be made, as far as this node knows.
	Quorum bool
	// Alone: this node decides without the other one of two masters. That one lacks what was decided since, so nobody
	// decides while this node is away.
	Alone bool
	// Thirds are the numbers of the third voters that count beside two masters, as far as a master knows: mostly one, and
	// two while one takes the other's place.
	Thirds []int
	Index  uint64

	// Following is the node that feeds the local copy, "" when nobody does or this node is the coordinator.
	Following peer.ID
	// Behind is how many indices the copy lacks of what its server last announced.
	Behind uint64
	// Hearsay is the highest index that approved workers report. It is 0 if that is not ahead of Index, or if there is
	// a coordinator.
	Hearsay uint64

	// Superseded is a valid generation higher than ours (see Successors): this copy is history. 0: none seen.
	Superseded uint64
	// Yielded: this node has given way to it for good and waits for its copy.
	Yielded bool
	// Problem is what keeps the copy, or Raft's term, from being written to disk.
	Problem error
}

// Status returns what is known now. It asks nobody.
func (l *Ledger) Status() Status {
	s := Status{
		Site:    l.site,
		Voter:   l.voting() != nil,
		Voters:  l.Voters(),
		Index:   l.Index(),
		Problem: l.copy.Err(),
	}
	_, s.Quorum = l.Coordinator()
	l.fill(&s)
	s.Superseded = max(l.copies.superseded.Load(), l.seat.superseded)
	s.Yielded = l.seat.superseded > 0
	if v := l.voting(); v != nil {
		s.Problem = errors.Join(s.Problem, v.Err())
		// A leader without one steps down within its lease.
		s.Quorum = s.Quorum || v.Leads()
		s.Alone = v.Alone()
		s.Thirds = v.Thirds()
	}
	return s
}

func (f *followClient) fill(s *Status) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s.Following = f.server
	if f.server != "" && f.last.Index > s.Index {
		s.Behind = f.last.Index - s.Index
	}
	if f.hearsay > s.Index && !s.Quorum {
		s.Hearsay = f.hearsay
	}
}
