package ledger

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/roles"
)

// followClient keeps the local copy up to date from another node's. On a voter it follows the coordinator: Raft tells a
// voter what is committed only with the next entry or after CommitInterval, the stream tells it at once.
type followClient struct {
	*local
	seat   *seat
	others *others

	mu     sync.Mutex
	wish   peer.ID // asked first, once
	avoid  peer.ID // asked last, once
	server peer.ID // whose stream is open
	begun  time.Time
	leave  context.CancelFunc
	last   followStatus
	// hearsay is the highest index that an approved worker has reported.
	hearsay uint64
}

// Coordinator returns the node that decides, as far as this one knows. It may be gone already.
func (f *followClient) Coordinator() (peer.ID, bool) {
	if v := f.seat.voting(); v != nil {
		if id, known := v.Coordinator(); known || !v.Forlorn() {
			return id, known
		}
	}
	return f.named()
}

// VoteCounts tells whether the voters still count on this node, as far as it knows. One that is no master any more
// keeps its seat until they have let it go: else the others have one failure less to spare meanwhile (history S9). Raft
// says so to one that is up; one that was away hears no coordinator any more, while others have one.
func (f *followClient) VoteCounts() bool {
	v := f.seat.voting()
	if v == nil || !v.Counts() {
		return false
	}
	if !v.Forlorn() {
		return true
	}
	_, others := f.named()
	return !others
}

// Lost says that gossip has held a node for dead since then. A follower leaves that node's stream for another's,
// instead of waiting until its silence is long enough. A stream that began later works in spite of gossip, and stays.
func (f *followClient) Lost(id peer.ID, since time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if id == f.server && f.begun.Before(since) {
		f.avoid = id
		f.leave()
	}
}

// named returns the coordinator that the server named.
func (f *followClient) named() (peer.ID, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.server == "" || f.last.Coordinator == "" {
		return "", false
	}
	id, err := peer.Decode(f.last.Coordinator)
	return id, err == nil
}

// await returns when the local copy holds index. The stream may be on its way,
// or from a server that is itself behind: then via, who knows, is followed.
func (f *followClient) await(ctx context.Context, index uint64, via peer.ID) error {
	patience := time.After(f.cfg.Timing.FollowRetry)
	for {
		changed := f.Changed()
		if f.Index() >= index {
			return nil
		}
		select {
		case <-changed:
		case <-patience:
			f.prefer(via)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// prefer leaves the present server for one that is known to be further.
func (f *followClient) prefer(id peer.ID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if id == "" || id == f.server || id == f.self() {
		return
	}
	f.wish = id
	if f.leave != nil {
		f.leave()
	}
}

func (f *followClient) run(ctx context.Context) {
	for rounds := 1; ctx.Err() == nil; rounds++ {
		changed := f.Changed()
		candidates := f.order(f.others.following())
		outcome := streamFailed
		for _, id := range candidates {
			if outcome = f.stream(ctx, id); outcome != streamFailed {
				break
			}
		}
		switch {
		case outcome == streamLeft:
			rounds = 0
			continue // for somebody better
		case outcome == streamEnded && f.copy.Err() == nil: // a full disk takes no decisions the next time either
			rounds = 1
		case len(candidates) > 0:
			changed = nil // no reason to hurry back to who failed
		}
		// Nobody there: ask less often, since each round asks every voter.
		retry := f.cfg.Timing.FollowRetry * time.Duration(min(rounds, maxFollowBackoff))
		select {
		case <-changed:
		case <-time.After(retry + rand.N(retry)):
		case <-ctx.Done():
		}
	}
}

// maxFollowBackoff bounds the pause between two rounds, in FollowRetry.
const maxFollowBackoff = 6

type streamOutcome int

const (
	streamFailed   streamOutcome = iota // it brought nothing: ask the next server
	streamCaughtUp                      // a follower gave what it had
	streamEnded                         // a voter's stream ended after some time
	streamLeft                          // left on purpose
)

// maxOtherPeers limits how many peers beside the voters one round asks. Each can stall, and a token holder can be any
// number of them.
const maxOtherPeers = 3

// order returns whom to ask, in turn: the wish, then voters in random order (so
// that they share the followers), then a few other peers, and last who was lost.
func (f *followClient) order(from []peer.ID) []peer.ID {
	voters := f.others.Voters()
	rand.Shuffle(len(from), func(i, j int) { from[i], from[j] = from[j], from[i] })
	f.mu.Lock()
	wish, avoid := f.wish, f.avoid
	f.wish, f.avoid = "", ""
	f.mu.Unlock()
	rank := func(p peer.ID) int {
		switch {
		case p == wish:
			return 0
		case p == avoid:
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

// stream follows one server until the stream ends or there is a better one.
func (f *followClient) stream(ctx context.Context, id peer.ID) streamOutcome {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	left := make(chan struct{})
	leave := sync.OnceFunc(func() { close(left); cancel() })
	f.mu.Lock()
	f.leave, f.begun = leave, time.Now()
	f.mu.Unlock()

	var watch sync.WaitGroup
	if f.seat.voting() != nil {
		watch.Go(func() { f.watchCoordinator(ctx, id, leave) })
	}
	outcome, err := f.follow(ctx, id)
	cancel()
	watch.Wait()

	f.mu.Lock()
	f.leave = nil
	named := f.server != ""
	f.server = ""
	f.mu.Unlock()
	if named {
		f.changed.Notify() // the coordinator that it named is hearsay now
	}
	select {
	case <-left:
		return streamLeft
	default:
	}
	if err != nil && f.work.Ctx.Err() == nil {
		f.cfg.Log.Debug("follower stream ended", "peer", id, "error", err)
	}
	return outcome
}

// watchCoordinator leaves a voter's stream when its server is not the coordinator any more.
func (f *followClient) watchCoordinator(ctx context.Context, id peer.ID, leave func()) {
	for {
		changed := f.Changed()
		if !slices.Contains(f.others.following(), id) {
			leave()
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (f *followClient) follow(ctx context.Context, id peer.ID) (outcome streamOutcome, err error) {
	if err := f.authorize(ctx, id); err != nil {
		return streamFailed, err
	}
	opening, opened := context.WithTimeout(ctx, f.cfg.Timing.ProposeAttempt)
	s, err := f.cfg.Host.Open(opening, id, protocolFollow)
	opened()
	if err != nil {
		return streamFailed, err
	}
	defer func() { _ = s.Reset() }() // nothing is owed to the server
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })()
	patience := 2*f.cfg.Timing.Keepalive + time.Second
	if err := s.SetDeadline(time.Now().Add(patience)); err != nil {
		return streamFailed, err
	}
	request := followRequest{Version: 1, Site: f.site, Index: f.Index()}
	if err := wire.WriteMessage(s, request); err != nil {
		return streamFailed, err
	}
	in := bufio.NewReader(s)
	leaderless := 0 // keepalives in a row that name no coordinator
	for said := 0; ; {
		if err := s.SetReadDeadline(time.Now().Add(patience)); err != nil {
			return outcome, err
		}
		raw, err := wire.ReadBlock(in, maxBlock)
		if wire.ClosedByPeer(err) {
			return outcome, nil
		}
		if err != nil {
			return outcome, err
		}
		b, err := decodeBlock(raw)
		if err != nil {
			return outcome, fmt.Errorf("follow %s: %w", identity.ShortID(id), err)
		}
		if said++; b.status != nil && said > 1 && !f.others.knowsMaster(id) {
			return outcome, nil // a follower has given what it had, whatever it calls itself
		}
		switch {
		case b.state != nil:
			err = f.copy.Install(b.state, false)
			outcome = max(outcome, streamCaughtUp)
		case b.commands != nil:
			err = f.copy.Follow(b.commands)
			outcome = max(outcome, streamCaughtUp)
		default:
			if err = f.note(id, *b.status); err == nil && b.status.Voter {
				outcome = streamEnded
			}
			if leaderless++; b.status.Coordinator != "" {
				leaderless = 0
			}
		}
		if err != nil {
			return outcome, err
		}
		if leaderless > 2 && len(f.others.Voters()) > 1 {
			// It may be on the smaller side of a cut.
			return streamFailed, errors.New("the server knows no coordinator")
		}
	}
}

// authorize returns nil if this node may take decisions from a peer: the peer is a master in this node's copy, or proves
// that it became one since. A worker could otherwise forge any decision, such as a configuration with its own commands.
func (f *followClient) authorize(ctx context.Context, id peer.ID) error {
	own, known := f.others.anchor()
	if !known || f.others.knowsMaster(id) {
		return nil // a node that has just enrolled has only the token to go by
	}
	status, err := f.probe(ctx, id, own)
	if err != nil {
		return err
	}
	if status.Site != f.site {
		return fmt.Errorf("the server is of %v", status.Site)
	}
	// A recovery makes masters of another generation only.
	proven := own.extend(chain{Promotions: status.Chain.Promotions}, nil)
	f.others.noteProven(proven)
	if slices.Contains(proven.masters, id) {
		return nil
	}
	if roles.IsApproved(f.View(), nodeID(id)) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.hearsay = max(f.hearsay, status.Index)
	}
	return fmt.Errorf("%s is not a master", identity.ShortID(id))
}

// note keeps what the server says of itself.
func (f *followClient) note(id peer.ID, s followStatus) error {
	if s.Refused != "" {
		return fmt.Errorf("refused: %s", s.Refused)
	}
	if s.Site != f.site {
		return fmt.Errorf("the server is of %v", s.Site)
	}
	f.mu.Lock()
	news := f.server != id || f.last.Coordinator != s.Coordinator
	f.server, f.last = id, s
	f.mu.Unlock()
	if news {
		f.changed.Notify()
	}
	return nil
}
