package ledger

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p/identity"
)

// followClient keeps the local replica up to date by streaming commits from another node. Even a voter streams from the
// coordinator, because the stream reports a commit immediately, whereas Raft reports it only with the next entry or
// after CommitInterval.
type followClient struct {
	*local
	raftNode *raftNode
	peers    *peerSet

	mu           sync.Mutex
	preferred    peer.ID // tried first in the next round
	avoided      peer.ID // tried last in the next round
	server       peer.ID // server of the open stream
	streamStart  time.Time
	cancelStream context.CancelFunc
	lastStatus   followStatus
	// unverifiedIndex is the highest ledger index that a worker has reported. It is used only for status,
	// because entries are accepted only from masters.
	unverifiedIndex uint64
}

// Coordinator returns the last known Raft leader, which may have failed since.
func (f *followClient) Coordinator() (peer.ID, bool) {
	if v := f.raftNode.currentVoter(); v != nil {
		if id, known := v.Coordinator(); known || !v.IsLeaderless() {
			return id, known
		}
	}
	return f.reportedCoordinator()
}

// InRaftConfig reports whether this node believes that it is still in the Raft configuration. A demoted master keeps
// voting until it is removed, because stopping earlier would reduce fault tolerance. Raft notifies a running node of
// its removal. A node that was offline at the time infers its removal when it sees no leader although other nodes
// report one.
func (f *followClient) InRaftConfig() bool {
	v := f.raftNode.currentVoter()
	if v == nil || !v.InConfig() {
		return false
	}
	if !v.IsLeaderless() {
		return true
	}
	_, others := f.reportedCoordinator()
	return !others
}

// ReportDead notifies the client that gossip has considered a node unreachable since the given time. A stream from that
// node is dropped without waiting for its timeout, unless it began later and therefore evidently works.
func (f *followClient) ReportDead(id peer.ID, since time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if id == f.server && f.streamStart.Before(since) {
		f.avoided = id
		f.cancelStream()
	}
}

// reportedCoordinator returns the coordinator that the stream's server reported.
func (f *followClient) reportedCoordinator() (peer.ID, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.server == "" || f.lastStatus.Coordinator == "" {
		return "", false
	}
	id, err := peer.Decode(f.lastStatus.Coordinator)
	return id, err == nil
}

// waitForIndex blocks until the local replica reaches index. If that takes too long, the current server may itself be
// behind, so the client switches to via, which is known to have the index.
func (f *followClient) waitForIndex(ctx context.Context, index uint64, via peer.ID) error {
	timeout := time.After(f.cfg.Timing.FollowRetryInterval)
	for {
		changed := f.Changed()
		if f.Index() >= index {
			return nil
		}
		select {
		case <-changed:
		case <-timeout:
			f.prefer(via)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// prefer switches the stream to a server that is known to be further ahead.
func (f *followClient) prefer(id peer.ID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if id == "" || id == f.server || id == f.self() {
		return
	}
	f.preferred = id
	if f.cancelStream != nil {
		f.cancelStream()
	}
}

func (f *followClient) run(ctx context.Context) {
	for rounds := 1; ctx.Err() == nil; rounds++ {
		changed := f.Changed()
		candidates := f.rankServers(f.peers.upstreams())
		outcome := streamFailed
		for _, id := range candidates {
			if outcome = f.runStream(ctx, id); outcome != streamFailed {
				break
			}
		}
		switch {
		case outcome == streamCanceled:
			rounds = 0
			continue // switch to a better server immediately
		case outcome == streamEnded && f.replica.Err() == nil: // a full disk would fail again
			rounds = 1
		case len(candidates) > 0:
			changed = nil // do not retry failed servers early
		}
		// Back off, because each round contacts every voter.
		retry := f.cfg.Timing.FollowRetryInterval * time.Duration(min(rounds, maxFollowBackoff))
		select {
		case <-changed:
		case <-time.After(backoff.Jitter(2 * retry)):
		case <-ctx.Done():
		}
	}
}

// maxFollowBackoff limits the delay between rounds, in multiples of FollowRetryInterval.
const maxFollowBackoff = 6

type streamOutcome int

const (
	streamFailed   streamOutcome = iota // no progress; try the next server
	streamCaughtUp                      // a follower sent all that it had
	streamEnded                         // a voter's stream worked, then closed
	streamCanceled                      // closed deliberately
)

// maxOtherPeers limits the non-voters that one round contacts. Each can stall, and a token holder can create any number
// of them.
const maxOtherPeers = 3

// rankServers orders the candidates: the preferred server, the voters in random order (to spread the load), a few other
// peers, and finally the avoided server.
func (f *followClient) rankServers(from []peer.ID) []peer.ID {
	voters := f.peers.Voters()
	rand.Shuffle(len(from), func(i, j int) { from[i], from[j] = from[j], from[i] })
	f.mu.Lock()
	preferred, avoided := f.preferred, f.avoided
	f.preferred, f.avoided = "", ""
	f.mu.Unlock()
	rank := func(p peer.ID) int {
		switch {
		case p == preferred:
			return 0
		case p == avoided:
			return 3
		case slices.Contains(voters, p):
			return 1
		}
		return 2
	}
	slices.SortStableFunc(from, func(a, b peer.ID) int { return rank(a) - rank(b) })
	others := 0
	return slices.DeleteFunc(from, func(p peer.ID) bool {
		if rank(p) != 2 {
			return false
		}
		others++
		return others > maxOtherPeers
	})
}

// runStream follows one server until the stream closes or a better server appears.
func (f *followClient) runStream(ctx context.Context, id peer.ID) streamOutcome {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stopped := make(chan struct{})
	stop := sync.OnceFunc(func() { close(stopped); cancel() })
	f.mu.Lock()
	f.cancelStream, f.streamStart = stop, time.Now()
	f.mu.Unlock()

	var watch sync.WaitGroup
	if f.raftNode.currentVoter() != nil {
		watch.Go(func() { f.watchCoordinator(ctx, id, stop) })
	}
	outcome, err := f.readStream(ctx, id)
	cancel()
	watch.Wait()

	f.mu.Lock()
	f.cancelStream = nil
	hadServer := f.server != ""
	f.server = ""
	f.mu.Unlock()
	if hadServer {
		f.changed.Notify() // the reported coordinator is now stale
	}
	select {
	case <-stopped:
		return streamCanceled
	default:
	}
	if err != nil && f.tasks.Ctx.Err() == nil {
		f.cfg.Log.Debug("follower stream closed", "peer", id, "error", err)
	}
	return outcome
}

// watchCoordinator stops a voter's stream when its server is no longer the coordinator.
func (f *followClient) watchCoordinator(ctx context.Context, id peer.ID, stop func()) {
	for {
		changed := f.Changed()
		if !slices.Contains(f.peers.upstreams(), id) {
			stop()
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (f *followClient) readStream(ctx context.Context, id peer.ID) (outcome streamOutcome, err error) {
	if err := f.authorize(ctx, id); err != nil {
		return streamFailed, err
	}
	openCtx, cancelOpen := context.WithTimeout(ctx, f.cfg.Timing.ProposeAttemptTimeout)
	s, err := f.cfg.Host.Open(openCtx, id, protocolFollow)
	cancelOpen()
	if err != nil {
		return streamFailed, err
	}
	defer func() { _ = s.Reset() }() // no graceful close is needed
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })()
	timeout := 2*f.cfg.Timing.KeepaliveInterval + time.Second
	if err := s.SetDeadline(time.Now().Add(timeout)); err != nil {
		return streamFailed, err
	}
	request := followRequest{Version: 1, Site: f.site, Index: f.Index()}
	if err := wire.WriteMessage(s, request); err != nil {
		return streamFailed, err
	}
	in := bufio.NewReader(s)
	leaderless := 0 // consecutive statuses without a coordinator
	for blocks := 0; ; {
		if err := s.SetReadDeadline(time.Now().Add(timeout)); err != nil {
			return outcome, err
		}
		raw, err := wire.ReadBlock(in, maxBlockSize)
		if errors.Is(err, io.EOF) {
			return outcome, nil
		}
		if err != nil {
			return outcome, err
		}
		b, err := decodeBlock(raw)
		if err != nil {
			return outcome, fmt.Errorf("follow %s: %w", identity.ShortID(id), err)
		}
		if blocks++; b.status != nil && blocks > 1 && !f.peers.isKnownMaster(id) {
			return outcome, nil // a non-master has sent all it has, even if it claims to vote
		}
		switch {
		case b.state != nil:
			err = f.replica.Install(b.state, false)
			outcome = max(outcome, streamCaughtUp)
		case b.commands != nil:
			err = f.replica.Follow(b.commands)
			outcome = max(outcome, streamCaughtUp)
		default:
			if err = f.recordStatus(id, *b.status); err == nil && b.status.Voter {
				outcome = streamEnded
			}
			if leaderless++; b.status.Coordinator != "" {
				leaderless = 0
			}
		}
		if err != nil {
			return outcome, err
		}
		if leaderless > 2 && len(f.peers.Voters()) > 1 {
			// The server may be on the minority side of a partition.
			return streamFailed, errors.New("the peer has no coordinator")
		}
	}
}

// authorize returns nil if this node may replicate from a peer: the peer is a master in the local replica, or proves
// that it has since become one. A worker could otherwise forge any entry, such as a configuration that runs its
// commands.
func (f *followClient) authorize(ctx context.Context, id peer.ID) error {
	own, known := f.peers.anchor()
	if !known || f.peers.isKnownMaster(id) {
		return nil // a newly enrolled node can rely only on Config.AdmittedBy, which sitePeers applies
	}
	status, err := f.probe(ctx, id, own)
	if err != nil {
		return err
	}
	if status.Site != f.site {
		return fmt.Errorf("the peer belongs to %v", status.Site)
	}
	// Ignore the chain's recoveries, because the masters that they appoint belong to other ledger generations.
	proven := own.extend(chain{Promotions: status.Chain.Promotions}, nil)
	f.peers.recordProven(proven)
	if slices.Contains(proven.masters, id) {
		return nil
	}
	if IsMember(f.View(), id) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.unverifiedIndex = max(f.unverifiedIndex, status.Index)
	}
	return fmt.Errorf("%s is not a master", identity.ShortID(id))
}

// recordStatus validates and stores the server's status.
func (f *followClient) recordStatus(id peer.ID, s followStatus) error {
	if s.Refused != "" {
		return fmt.Errorf("refused: %s", s.Refused)
	}
	if s.Site != f.site {
		return fmt.Errorf("the peer belongs to %v", s.Site)
	}
	f.mu.Lock()
	changed := f.server != id || f.lastStatus.Coordinator != s.Coordinator
	f.server, f.lastStatus = id, s
	f.mu.Unlock()
	if changed {
		f.changed.Notify()
	}
	return nil
}
