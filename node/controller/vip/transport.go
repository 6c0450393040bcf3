package vip

import (
	"context"
	"encoding/binary"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/roles"
	lease "github.com/muster-edge/muster/roles/vip"
)

// ProtocolPrefix is followed by the site and its generation, whose versions of the voters are not comparable with
// another's.
const ProtocolPrefix = "/muster/vip/1/"

const (
	// queueSize bounds the messages that wait for a peer. The oldest are dropped.
	queueSize = 4
	// sendTimeout bounds opening a stream, a write, and a request to the witness.
	sendTimeout = time.Second
	// flushTimeout is how long a stopping agent waits until its last messages have been read.
	flushTimeout = 500 * time.Millisecond
)

// Mesh is the control plane; *p2p.Host implements it.
type Mesh interface {
	Handle(proto protocol.ID, need p2p.Access, fn func(network.Stream))
	RemoveHandler(proto protocol.ID)
	Open(ctx context.Context, p peer.ID, proto protocol.ID) (network.Stream, error)
}

// Witness relays a message to the witness of tiebreaker n; *tiebreaker.Controller implements it.
type Witness interface {
	AskForVIP(ctx context.Context, n int, m lease.Message) (lease.Message, error)
}

// received is a message and its authenticated sender.
type received struct {
	from roles.NodeID
	lease.Message
}

// transport carries messages on one stream per peer and direction, over the connections that masters keep anyway. A
// sender does not wait for replies: each new packet reveals the loss of earlier ones, so the stream recovers from an
// outage without waiting for its retransmission timer.
type transport struct {
	mesh     Mesh
	witness  Witness
	protocol protocol.ID
	// allow reports whether a peer takes part in the lease. It is safe for concurrent use.
	allow func(roles.NodeID) bool

	inbox chan received
	tasks *p2p.TaskGroup

	queues      map[roles.NodeID]chan lease.Message
	senders     sync.WaitGroup
	witnessBusy atomic.Bool
}

// start begins to accept messages. The transport outlives ctx until close, so that it can send a final release.
func (t *transport) start(ctx context.Context) {
	t.inbox = make(chan received)
	t.queues = map[roles.NodeID]chan lease.Message{}
	t.tasks = p2p.NewTaskGroup(context.WithoutCancel(ctx))
	t.mesh.Handle(t.protocol, p2p.AccessMember, t.tasks.WrapHandler(t.receive))
}

// close delivers the queued messages, for at most flushTimeout, and stops the transport.
func (t *transport) close() {
	t.mesh.RemoveHandler(t.protocol)
	for _, queue := range t.queues {
		close(queue)
	}
	defer time.AfterFunc(flushTimeout, func() { t.tasks.Stop() }).Stop()
	t.senders.Wait()
	t.tasks.Stop()
	t.tasks.Wait()
}

func (t *transport) receive(s network.Stream) {
	defer s.Close()
	r := received{from: site.NodeID(s.Conn().RemotePeer())}
	for t.allow(r.from) && binary.Read(s, binary.BigEndian, &r.Message) == nil {
		t.deliver(r)
	}
}

func (t *transport) deliver(r received) {
	select {
	case t.inbox <- r:
	case <-t.tasks.Ctx.Done():
	}
}

// send queues a message without blocking. It must not be called concurrently, or after close.
func (t *transport) send(e lease.Envelope) {
	if n, isWitness := roles.ParseWitnessVoter(e.To); isWitness {
		t.askWitness(n, e)
		return
	}
	queue := t.queues[e.To]
	if queue == nil {
		to, err := site.PeerOf(e.To)
		if err != nil {
			return // the ledger accepts no such ID
		}
		queue = make(chan lease.Message, queueSize)
		t.queues[e.To] = queue
		t.senders.Go(func() { t.sendLoop(to, queue) })
	}
	if len(queue) == cap(queue) {
		select {
		case <-queue:
		default: // the sender was faster
		}
	}
	queue <- e.Message
}

// askWitness drops the message while another is in flight, because the protocol retries faster than an uplink responds.
func (t *transport) askWitness(n int, e lease.Envelope) {
	if t.witnessBusy.Swap(true) {
		return
	}
	t.senders.Go(func() {
		ctx, cancel := context.WithTimeout(t.tasks.Ctx, sendTimeout)
		defer cancel()
		reply, err := t.witness.AskForVIP(ctx, n, e.Message) // the tiebreaker's controller reports an outage
		t.witnessBusy.Store(false)
		if err == nil && e.Kind != lease.Release && reply.Kind == lease.Reply {
			t.deliver(received{e.To, reply})
		}
	})
}

// sendLoop writes a peer's messages until queue is closed. It drops those that it cannot send.
func (t *transport) sendLoop(to peer.ID, queue <-chan lease.Message) {
	var s network.Stream
	for m := range queue {
		if s != nil && write(s, m) == nil {
			continue
		}
		if s != nil {
			_ = s.Reset() // it has failed
		}
		ctx, cancel := context.WithTimeout(t.tasks.Ctx, sendTimeout)
		if s, _ = t.mesh.Open(ctx, to, t.protocol); s != nil { // fails while the peer is offline
			_ = write(s, m) // the next write fails too
		}
		cancel()
	}
	if s != nil { // the peer closes its end once it has read everything
		defer context.AfterFunc(t.tasks.Ctx, func() { _ = s.Reset() })()
		_ = s.CloseWrite()
		_, _ = io.Copy(io.Discard, s)
		_ = s.Close()
	}
}

func write(s network.Stream, m lease.Message) error {
	if err := s.SetWriteDeadline(time.Now().Add(sendTimeout)); err != nil {
		return err
	}
	return binary.Write(s, binary.BigEndian, m)
}
