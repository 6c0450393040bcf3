// Package thirdmember implements an etcd member that votes but stores no data.
//
// A two-member cluster loses quorum when either member fails. A regular third member would need a third machine that
// stores all of the site's data. This member consists of a [witness.Proxy] on each of the two machines, and a few
// numbers stored on a witness. Its peer URL is a loopback address, so each etcd reaches the proxy on its own machine:
//
//	machine A                      machine B
//	etcd A ◄──── every write ────► etcd B
//	  ▲                              ▲
//	proxy ────►  the witness  ◄─── proxy
//
// To etcd it is an ordinary member that is sometimes unreachable. The wire protocol is that of etcd's package rafthttp.
// Package [witness] explains why no write is lost.
package thirdmember

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/muster-edge/muster/internal/connlimit"
	"github.com/muster-edge/muster/p2p/witness"
)

// Name is the third member's name in etcd. It has no hyphen, because K3s treats the part before one as a Node name.
const Name = "witness"

// Address is the loopback address of the third member's peer URL. K3s uses ports 2379 to 2382.
const Address = "127.0.0.1:2383"

const (
	// tickInterval is the delay between checks for a due witness request.
	tickInterval = 200 * time.Millisecond
	// catchUpCheckInterval is the delay between checks whether the other master has caught up.
	catchUpCheckInterval = time.Second
	// minSoloDuration is the minimum time in solo mode, in which this master accepts writes without the other. Leaving
	// that mode stalls writes until the other master has all entries, and a flapping master must not stall them
	// constantly.
	minSoloDuration = 5 * time.Second
	// requestTimeout limits a request to the witness or to the other master's etcd.
	requestTimeout = 2 * time.Second

	// maxConnections is far more than the local etcd opens.
	maxConnections = 32
)

// Member acts as etcd's third member on this machine. Set its fields before calling [Member.Run].
type Member struct {
	// ID is the third member's etcd ID. Messages for other IDs are ignored.
	ID uint64
	// Master is this node's ID, by which the witness knows it.
	Master string
	// Address is the listen address; see [Address].
	Address string
	// Root is prepended to K3s's paths.
	Root string
	// Witness stores the member's vote state. It is a guard, so that a master whose disk hangs cannot exclude the other.
	Witness *witness.DiskGuard
	// Etcd is the local etcd.
	Etcd interface {
		// MembersInSync reports whether the other members have nearly all of the local member's log.
		MembersInSync(ctx context.Context) (bool, error)
	}
	Log *slog.Logger

	ctx          context.Context
	tasks        sync.WaitGroup
	localPeerURL string // overrides the local etcd's peer URL in tests

	mu               sync.Mutex
	session          *session       // with the local etcd, or nil
	proxy            *witness.Proxy // of that session
	voter            uint64         // ID of the local etcd member
	namedTerm        uint64         // the term in which the member's name was proposed
	peerCaughtUp     bool           // the other master has nearly all entries
	lastCatchUpCheck time.Time
	soloSince        time.Time // when this master began to write alone, or zero
}

// Run serves until ctx is done. etcd may start and stop at any time.
func (m *Member) Run(ctx context.Context) error {
	listener, err := connlimit.New(maxConnections, nil).Listen(ctx, "tcp", m.Address)
	if err != nil {
		return fmt.Errorf("run the etcd tiebreaker proxy: %w", err)
	}
	return m.serve(ctx, listener)
}

func (m *Member) serve(ctx context.Context, listener net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	m.ctx = ctx
	server := m.newServer()
	m.tasks.Go(func() { m.tickLoop(ctx) })
	defer m.tasks.Wait()
	defer m.shutdown()
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	err := server.ServeTLS(listener, "", "")
	if ctx.Err() != nil && errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return fmt.Errorf("run the etcd tiebreaker proxy: %w", err)
}

// shutdown prevents new work from starting.
func (m *Member) shutdown() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.proxy, m.session = nil, nil
}

// tickLoop performs the periodic and slow work that no etcd message triggers.
func (m *Member) tickLoop(ctx context.Context) {
	tick := time.NewTicker(tickInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		m.mu.Lock()
		proxy, now := m.proxy, time.Now()
		if proxy != nil {
			if q, wants := proxy.Next(now); wants {
				m.queryWitness(q)
			}
			if proxy.ShouldYield(now) {
				m.transferLeadership()
			}
		}
		solo := proxy != nil && proxy.IsSolo()
		due := solo && now.Sub(m.lastCatchUpCheck) >= catchUpCheckInterval && now.Sub(m.soloSince) >= minSoloDuration
		m.mu.Unlock()
		if due {
			m.checkPeerCaughtUp(ctx)
		}
	}
}

func (m *Member) checkPeerCaughtUp(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	caughtUp, err := m.Etcd.MembersInSync(ctx)
	if err != nil {
		m.Log.Debug("cannot check whether the other master has caught up", "error", err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.peerCaughtUp, m.lastCatchUpCheck = caughtUp, time.Now()
}

// step handles a message from the local etcd. The caller must not hold mu.
func (m *Member) step(msg raftpb.Message) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.proxy == nil || msg.To != m.ID || msg.From != m.voter {
		return
	}
	switch msg.Type {
	case raftpb.MsgVote, raftpb.MsgPreVote:
		m.queryWitness(m.proxy.Campaign(msg.Term, msg.Type == raftpb.MsgPreVote))
		return
	case raftpb.MsgTimeoutNow:
		// An etcd that shuts down transfers leadership to its longest-connected peer, which may be the third member.
		m.transferLeadership()
		return
	case raftpb.MsgHeartbeat, raftpb.MsgApp, raftpb.MsgSnap:
	default:
		return
	}
	now := time.Now()
	if !m.proxy.ObserveLeader(now, msg.Term, msg.Commit) {
		return
	}
	// Until this commits the member has no name and no client URL, like every K3s server that is joining. K3s reads the
	// client URL only if the name equals the name annotation of a Node with the etcd role (manageLearners in
	// pkg/etcd/etcd.go). That annotation is never empty: K3s sets and removes it in the same update as the role
	// (handleSelf in pkg/etcd/metadata_controller.go).
	if m.namedTerm != msg.Term {
		m.namedTerm = msg.Term
		m.send(nameProposal(m.ID, Name))
	}
	switch {
	case msg.Type != raftpb.MsgHeartbeat:
		m.proxy.ObserveEntries(now, lastIndex(msg))
		m.acknowledge()
	case m.proxy.HasLease(now):
		m.respond(raftpb.Message{Type: raftpb.MsgHeartbeatResp, Term: msg.Term, Context: msg.Context})
	case m.session != nil && m.session.fresh:
		// The previous session's last response may have been lost, and etcd sends no more entries until it gets one.
		// This response omits the context, so it cannot confirm a linearizable read.
		m.respond(raftpb.Message{Type: raftpb.MsgHeartbeatResp, Term: msg.Term})
	}
}

// transferLeadership makes the local etcd transfer its leadership to the other master, in the background.
func (m *Member) transferLeadership() {
	etcd := m.session
	m.tasks.Go(func() {
		if err := m.requestTransfer(m.ctx, etcd); err != nil {
			m.Log.Warn("cannot transfer etcd's leadership to the other master", "error", err)
		}
	})
}

func (m *Member) acknowledge() {
	if !m.proxy.IsLeader() {
		return
	}
	m.respond(raftpb.Message{Type: raftpb.MsgAppResp, Term: m.proxy.Term(), Index: m.proxy.AckIndex()})
}

func (m *Member) respond(msg raftpb.Message) {
	m.send(msg)
	if m.session != nil {
		m.session.fresh = false
	}
}

func (m *Member) send(msg raftpb.Message) {
	if m.session == nil {
		return
	}
	msg.From, msg.To = cmp.Or(msg.From, m.ID), m.voter
	select {
	case m.session.out <- encode(msg):
	default: // etcd retransmits unanswered messages
	}
}

// queryWitness sends a request to the witness in the background and forwards the result to etcd.
func (m *Member) queryWitness(q witness.PendingRequest) {
	proxy := m.proxy
	m.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(m.ctx, requestTimeout)
		defer cancel()
		resp, err := m.Witness.Do(ctx, q.Request)
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.proxy != proxy {
			return
		}
		if err != nil {
			m.Log.Debug("witness request failed", "op", string(q.Op), "error", err)
			return
		}
		next, more := proxy.HandleResponse(time.Now(), q, resp)
		m.setSolo(proxy.IsSolo())
		switch q.Op {
		case witness.OpPreVote, witness.OpVote:
			m.respondToVote(q, resp)
		case witness.OpEnterSolo, witness.OpExitSolo:
			m.peerCaughtUp = false
			m.acknowledge()
		case witness.OpLead: // a new proxy may learn that this master is in solo mode
			m.acknowledge()
		}
		if more {
			m.queryWitness(next)
		}
	})
}

// respondToVote grants or rejects the vote. A rejection carries the witness's term, so that the candidate campaigns for
// a later one instead of repeating the same term forever.
func (m *Member) respondToVote(q witness.PendingRequest, a witness.Response) {
	msg := raftpb.Message{Type: raftpb.MsgVoteResp, Term: q.Term}
	if q.Op == witness.OpPreVote {
		msg.Type = raftpb.MsgPreVoteResp
	}
	if !a.Granted {
		msg.Term, msg.Reject = a.Votes[witness.LogEtcd].Term, true
	}
	m.send(msg)
}

// setSolo records and logs changes of solo mode.
func (m *Member) setSolo(solo bool) {
	switch {
	case solo && m.soloSince.IsZero():
		m.soloSince = time.Now()
		m.Log.Warn("the other master is unavailable; this master commits writes alone")
	case !solo && !m.soloSince.IsZero():
		m.soloSince = time.Time{}
		m.Log.Info("both masters are in sync")
	}
}
