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
	// lookPause is between two looks whether the witness has to be asked.
	lookPause = 200 * time.Millisecond
	// nearPause is between two looks whether the other machine has nearly everything again.
	nearPause = time.Second
	// joinPause is for how long this machine stays alone at least. To find out whether the other one has everything, writes
	// wait for it, and a machine that comes and goes should not make them wait all the time.
	joinPause = 5 * time.Second
	// answerTime is for an answer of the witness, or of the other machine's etcd.
	answerTime = 2 * time.Second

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
	// Ballot has what the member has promised.
	Ballot interface {
		Do(ctx context.Context, q witness.Request) (witness.Response, error)
	}
	// Etcd is the one on this machine.
	Etcd interface {
		// InStep tells whether the other members have nearly everything that this machine's has.
		InStep(ctx context.Context) (bool, error)
	}
	Log *slog.Logger

	ctx   context.Context
	tasks sync.WaitGroup
	local string // the peer URL of this machine's etcd; a test has another one

	mu      sync.Mutex
	etcd    *session       // with this machine's etcd; nil without one
	speaker *witness.Proxy // of that session
	voter   uint64         // for whom it speaks
	named   uint64         // the term in which the member's name was proposed
	near    bool           // the other machine has nearly everything
	looked  time.Time
	alone   time.Time // since when this machine writes without the other one; zero: it does not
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
	server := m.server()
	m.tasks.Go(func() { m.look(ctx) })
	defer m.tasks.Wait()
	defer m.end()
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	err := server.ServeTLS(listener, "", "")
	if ctx.Err() != nil && errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return fmt.Errorf("speak for the third member of etcd: %w", err)
}

// end has nothing begin any more.
func (m *Member) end() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.speaker, m.etcd = nil, nil
}

// look does what takes time, and what nobody asks for.
func (m *Member) look(ctx context.Context) {
	tick := time.NewTicker(lookPause)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		m.mu.Lock()
		speaker, now := m.speaker, time.Now()
		if speaker != nil {
			if q, wants := speaker.Next(now); wants {
				m.ask(q)
			}
		}
		due := speaker != nil && speaker.IsSolo() && now.Sub(m.looked) >= nearPause && now.Sub(m.alone) >= joinPause
		m.mu.Unlock()
		if due {
			m.lookForTheOther(ctx)
		}
	}
}

func (m *Member) lookForTheOther(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	near, err := m.Etcd.InStep(ctx)
	if err != nil {
		m.Log.Debug("look whether the other machine is back", "error", err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.near, m.looked = near, time.Now()
}

// hear takes what the local etcd says to the third member. The caller does not hold the lock.
func (m *Member) hear(msg raftpb.Message) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.speaker == nil || msg.To != m.ID || msg.From != m.voter {
		return
	}
	switch msg.Type {
	case raftpb.MsgVote, raftpb.MsgPreVote:
		m.ask(m.speaker.Campaign(msg.Term, msg.Type == raftpb.MsgPreVote))
		return
	case raftpb.MsgTimeoutNow:
		etcd := m.etcd
		m.tasks.Go(func() {
			if err := m.passOn(m.ctx, etcd); err != nil {
				m.Log.Warn("etcd wants the third member to lead, and the other machine did not take over", "error", err)
			}
		})
		return
	case raftpb.MsgHeartbeat, raftpb.MsgApp, raftpb.MsgSnap:
	default:
		return
	}
	now := time.Now()
	if !m.speaker.ObserveLeader(now, msg.Term, msg.Commit) {
		return
	}
	// Until this commits the member has no name and no client URL, like every K3s server that is joining. K3s reads the
	// client URL only if the name equals the name annotation of a Node with the etcd role (manageLearners in
	// pkg/etcd/etcd.go). That annotation is never empty: K3s sets and removes it in the same update as the role
	// (handleSelf in pkg/etcd/metadata_controller.go).
	if m.named != msg.Term {
		m.named = msg.Term
		m.say(nameProposal(m.ID, Name))
	}
	switch {
	case msg.Type != raftpb.MsgHeartbeat:
		m.speaker.ObserveEntries(now, lastIndex(msg))
		m.acknowledge()
	case m.speaker.HasLease(now):
		m.answer(raftpb.Message{Type: raftpb.MsgHeartbeatResp, Term: msg.Term, Context: msg.Context})
	case m.etcd != nil && m.etcd.fresh:
		// The last answer of the session before may be lost, and etcd sends no more entries until it has one. Without the
		// context this answer lets no read pass.
		m.answer(raftpb.Message{Type: raftpb.MsgHeartbeatResp, Term: msg.Term})
	}
}

func (m *Member) acknowledge() {
	if !m.speaker.IsLeader() {
		return
	}
	m.answer(raftpb.Message{Type: raftpb.MsgAppResp, Term: m.speaker.Term(), Index: m.speaker.AckIndex()})
}

func (m *Member) answer(msg raftpb.Message) {
	m.say(msg)
	if m.etcd != nil {
		m.etcd.fresh = false
	}
}

func (m *Member) say(msg raftpb.Message) {
	if m.etcd == nil {
		return
	}
	msg.From, msg.To = cmp.Or(msg.From, m.ID), m.voter
	select {
	case m.etcd.out <- encode(msg):
	default: // etcd says everything again that it has no answer to
	}
}

// ask puts a question to the witness, and passes the answer on.
func (m *Member) ask(q witness.PendingRequest) {
	speaker := m.speaker
	m.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(m.ctx, answerTime)
		defer cancel()
		answer, err := m.Ballot.Do(ctx, q.Request)
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.speaker != speaker {
			return
		}
		if err != nil {
			m.Log.Debug("ask the witness", "question", string(q.Op), "error", err)
			return
		}
		next, more := speaker.HandleResponse(time.Now(), q, answer)
		m.note(speaker.IsSolo())
		switch q.Op {
		case witness.OpPreVote, witness.OpVote:
			m.answerVote(q, answer)
		case witness.OpEnterSolo, witness.OpExitSolo:
			m.near = false
			m.acknowledge()
		case witness.OpLead: // one that has just begun may hear that this machine is alone
			m.acknowledge()
		}
		if more {
			m.ask(next)
		}
	})
}

// answerVote gives the vote, or says no. A candidate that is told of a newer term stands for the one after it. Without
// that it would ask for the same one for ever.
func (m *Member) answerVote(q witness.PendingRequest, a witness.Response) {
	msg := raftpb.Message{Type: raftpb.MsgVoteResp, Term: q.Term}
	if q.Op == witness.OpPreVote {
		msg.Type = raftpb.MsgPreVoteResp
	}
	if !a.Granted {
		msg.Term, msg.Reject = a.Term, true
	}
	m.say(msg)
}

// note keeps since when this machine is alone.
func (m *Member) note(alone bool) {
	switch {
	case alone && m.alone.IsZero():
		m.alone = time.Now()
		m.Log.Warn("the other machine is away, this one writes alone")
	case !alone && !m.alone.IsZero():
		m.alone = time.Time{}
		m.Log.Info("both machines have everything")
	}
}
