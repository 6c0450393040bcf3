// Package thirdmember speaks for a member of etcd that has no data.
//
// Of two members neither survives the loss of the other, because one of two is no majority. A third member helps, and so
// far needed a third machine with a disk for everything that the site writes. The third member of this package is a
// [witness.Proxy] on each of the two machines, and three numbers on a witness. Its peer URL is an address of the
// loopback interface, so that each etcd reaches the speaker on its own machine:
//
//	machine A                      machine B
//	etcd A ◄──── every write ────► etcd B
//	  ▲                              ▲
//	speaker ──►  the witness  ◄── speaker
//
// Etcd takes it for an ordinary member that is out of reach now and then. Package rafthttp of etcd is the other end of
// what is spoken here. [witness] says why no write is lost.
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

// Name is what the third member is called in etcd. K3s cuts names at a hyphen, and takes what is before it for a Node.
const Name = "witness"

// Address is where the third member's peer URL leads, on each machine to itself. The ports from 2379 to 2382 are K3s's.
const Address = "127.0.0.1:2383"

const (
	// tickInterval is between two looks whether the witness has to be asked.
	tickInterval = 200 * time.Millisecond
	// catchUpCheckInterval is between two looks whether the other machine has nearly everything again.
	catchUpCheckInterval = time.Second
	// minSoloDuration is for how long this machine stays alone at least. To find out whether the other one has everything, writes
	// wait for it, and a machine that comes and goes should not make them wait all the time.
	minSoloDuration = 5 * time.Second
	// requestTimeout is for an answer of the witness, or of the other machine's etcd.
	requestTimeout = 2 * time.Second

	// maxConnections is far more than the etcd of this machine has.
	maxConnections = 32
)

// Member speaks for the third member of etcd on this machine. Its fields are set before [Member.Run] begins.
type Member struct {
	// ID is the third member's in etcd. Who asks for another one gets no answer.
	ID uint64
	// Address is where to listen, see [Address].
	Address string
	// Root is before the paths of K3s's files.
	Root string
	// Witness has what the member has promised.
	Witness interface {
		Do(ctx context.Context, q witness.Request) (witness.Response, error)
	}
	// Etcd is the one on this machine.
	Etcd interface {
		// MembersInSync tells whether the other members have nearly everything that this machine's has.
		MembersInSync(ctx context.Context) (bool, error)
	}
	Log *slog.Logger

	ctx          context.Context
	tasks        sync.WaitGroup
	localPeerURL string // the peer URL of this machine's etcd; a test has another one

	mu               sync.Mutex
	session          *session       // with this machine's etcd; nil without one
	proxy            *witness.Proxy // of that session
	voter            uint64         // for whom it speaks
	namedTerm        uint64         // the term in which the member's name was proposed
	peerCaughtUp     bool           // the other machine has nearly everything
	lastCatchUpCheck time.Time
	soloSince        time.Time // since when this machine writes without the other one; zero: it does not
}

// Run speaks until ctx ends. It needs no etcd to begin with, and outlives it.
func (m *Member) Run(ctx context.Context) error {
	listener, err := connlimit.New(maxConnections, nil).Listen(ctx, "tcp", m.Address)
	if err != nil {
		return fmt.Errorf("speak for the third member of etcd: %w", err)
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
	return fmt.Errorf("speak for the third member of etcd: %w", err)
}

// shutdown has nothing begin any more.
func (m *Member) shutdown() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.proxy, m.session = nil, nil
}

// tickLoop does what takes time, and what nobody asks for.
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
		m.Log.Debug("look whether the other machine is back", "error", err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.peerCaughtUp, m.lastCatchUpCheck = caughtUp, time.Now()
}

// step takes what the local etcd says to the third member. The caller does not hold the lock.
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
		etcd := m.session
		m.tasks.Go(func() {
			if err := m.forwardLeadership(m.ctx, etcd); err != nil {
				m.Log.Warn("etcd wants the third member to lead, and the other machine did not take over", "error", err)
			}
		})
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
		// The last answer of the session before may be lost, and etcd sends no more entries until it has one. Without the
		// context this answer lets no read pass.
		m.respond(raftpb.Message{Type: raftpb.MsgHeartbeatResp, Term: msg.Term})
	}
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
	default: // etcd says everything again that it has no answer to
	}
}

// queryWitness puts a question to the witness, and passes the answer on.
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
			m.Log.Debug("ask the witness", "op", string(q.Op), "error", err)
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
		case witness.OpLead: // one that has just begun may hear that this machine is alone
			m.acknowledge()
		}
		if more {
			m.queryWitness(next)
		}
	})
}

// respondToVote gives the vote, or says no. A candidate that is told of a newer term stands for the one after it. Without
// that it would ask for the same one for ever.
func (m *Member) respondToVote(q witness.PendingRequest, a witness.Response) {
	msg := raftpb.Message{Type: raftpb.MsgVoteResp, Term: q.Term}
	if q.Op == witness.OpPreVote {
		msg.Type = raftpb.MsgPreVoteResp
	}
	if !a.Granted {
		msg.Term, msg.Reject = a.Term, true
	}
	m.send(msg)
}

// setSolo keeps since when this machine is alone.
func (m *Member) setSolo(solo bool) {
	switch {
	case solo && m.soloSince.IsZero():
		m.soloSince = time.Now()
		m.Log.Warn("the other machine is away, this one writes alone")
	case !solo && !m.soloSince.IsZero():
		m.soloSince = time.Time{}
		m.Log.Info("both machines have everything")
	}
}
