package ledger

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
)

// surveyTimeout limits one probe, and fetchTimeout the download of a snapshot.
const (
	surveyTimeout = 5 * time.Second
	fetchTimeout  = 60 * time.Second
)

// SurveyResult describes one node's replica.
type SurveyResult struct {
	Node  peer.ID
	Site  Site
	Index uint64
	// Voter is set if the node runs Raft. Coordinator is the leader that it knows, or "".
	Voter       bool
	Coordinator string
	AwaitsVote  bool // see Status
}

// surveyor queries the replicas of other nodes.
type surveyor struct {
	*local
	peers     *peerSet
	followers *followServer

	superseded atomic.Uint64 // the valid higher generation that Successors found last
}

// Survey probes all reachable members. The local replica comes first, and nodes that do not respond are omitted.
func (sv *surveyor) Survey(ctx context.Context) []SurveyResult {
	result := func(id peer.ID, s followStatus) SurveyResult {
		return SurveyResult{
			Node: id, Site: s.Site, Index: s.Index, Voter: s.Voter, Coordinator: s.Coordinator, AwaitsVote: s.AwaitsVote,
		}
	}
	all := []SurveyResult{result(sv.self(), sv.followers.status())}
	own, _ := sv.peers.anchor()
	var mu sync.Mutex
	sv.probeAll(ctx, sv.peers.members(), own, func(id peer.ID, status followStatus) {
		mu.Lock()
		defer mu.Unlock()
		all = append(all, result(id, status))
	})
	return all
}

// probeAll probes peers and calls handle, concurrently, with each answer as it arrives. A slow peer delays only the return.
func (l *local) probeAll(ctx context.Context, peers []peer.ID, since anchor, handle func(peer.ID, followStatus)) {
	var probes sync.WaitGroup
	for _, id := range peers {
		probes.Go(func() {
			status, err := l.probe(ctx, id, since)
			if err != nil {
				l.cfg.Log.Debug("failed to probe peer's ledger", "peer", id, "error", err)
				return
			}
			handle(id, status)
		})
	}
	probes.Wait()
}

// probe returns the status of a peer of this site, including the promotions and recoveries since this node's anchor. It
// fetches no ledger entries.
func (l *local) probe(ctx context.Context, id peer.ID, since anchor) (followStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	s, _, status, err := openFollow(ctx, l.cfg.Host, id, followRequest{Site: l.site, Index: since.Index, Probe: true})
	if err != nil {
		return followStatus{}, err
	}
	_ = s.Reset() // no graceful close is needed
	if status.Site.ID != l.site.ID {
		return followStatus{}, fmt.Errorf("the peer belongs to %v", status.Site)
	}
	return status, nil
}

// Snapshot returns a copy of the local replica.
func (sv *surveyor) Snapshot() (Snapshot, error) {
	s, err := decisions.Decode(sv.replica.Encode())
	return Snapshot{sv.site, s}, err
}

// FetchSnapshot downloads a member's replica of the given site and generation over a follower stream. The snapshot is
// not signed, so the caller must decide whether to trust the member.
func FetchSnapshot(ctx context.Context, host Host, from peer.ID, site Site) (Snapshot, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	snapshot, err := fetchSnapshot(ctx, host, from, site)
	if err != nil {
		return Snapshot{}, fmt.Errorf("fetch ledger snapshot of %v from %s: %w", site, identity.ShortID(from), err)
	}
	return snapshot, nil
}

func fetchSnapshot(ctx context.Context, host Host, from peer.ID, site Site) (Snapshot, error) {
	s, in, status, err := openFollow(ctx, host, from, followRequest{Site: site})
	if err != nil {
		return Snapshot{}, err
	}
	defer func() { _ = s.Reset() }() // no graceful close is needed
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })()
	if status.Refused != "" {
		return Snapshot{}, errors.New(status.Refused)
	}
	if status.Site != site {
		return Snapshot{}, fmt.Errorf("the peer belongs to %v", status.Site)
	}
	got := decisions.NewState()
	for got.Index() < status.Index {
		raw, err := wire.ReadBlock(in, maxBlockSize)
		if err != nil {
			return Snapshot{}, err
		}
		b, err := decodeBlock(raw)
		switch {
		case err != nil:
			return Snapshot{}, err
		case b.state != nil:
			if got, err = decisions.Decode(b.state); err != nil {
				return Snapshot{}, err
			}
		}
		for _, c := range b.commands {
			if c.Prev != got.Index() {
				return Snapshot{}, fmt.Errorf("command %d follows %d, but the replica is at index %d",
					c.Index, c.Prev, got.Index())
			}
			got.Apply(c.Index, c.Data)
		}
	}
	return Snapshot{site, got}, nil
}

// openFollow opens a follower stream and reads the server's first status.
func openFollow(
	ctx context.Context, host Host, id peer.ID, request followRequest,
) (s network.Stream, in *bufio.Reader, status followStatus, err error) {
	if s, err = host.Open(ctx, id, protocolFollow); err != nil {
		return nil, nil, status, err
	}
	defer func() {
		if err != nil {
			_ = s.Reset() // err is the more useful error
		}
	}()
	stream := s
	defer context.AfterFunc(ctx, func() { _ = stream.Reset() })()
	if deadline, ok := ctx.Deadline(); ok {
		if err := s.SetDeadline(deadline); err != nil {
			return s, nil, status, err
		}
	}
	request.Version = 1
	if err := wire.WriteMessage(s, request); err != nil {
		return s, nil, status, err
	}
	in = bufio.NewReader(s)
	raw, err := wire.ReadBlock(in, maxStatusBlockSize+1)
	if err != nil {
		return s, nil, status, err
	}
	b, err := decodeBlock(raw)
	if err == nil && b.status == nil {
		err = errors.New("invalid ledger response: the first block is not a status message")
	}
	if err != nil {
		return s, nil, status, err
	}
	return s, in, *b.status, nil
}
