package founding

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p"
)

// genesisProtocol is what founders speak with each other, see message.go.
const genesisProtocol protocol.ID = "/muster/genesis/1"

const (
	// mailOfPeer is how many messages are on their way to one slow peer. More are
	// lost, as the machine says again what matters.
	mailOfPeer = 16
	// mailTimeout bounds opening a stream and writing one message, and reading it.
	mailTimeout = 5 * time.Second
)

// mailroom carries messages to and from other founders: a stream for each, in any
// order, no promise of delivery.
type mailroom struct {
	*p2p.Tasks

	host   Host
	log    *slog.Logger
	inbox  chan<- letter
	coming p2p.MessageLimiter
	going  *p2p.Limiter
}

func newMailroom(ctx context.Context, host Host, log *slog.Logger, inbox chan<- letter) *mailroom {
	return &mailroom{
		Tasks: p2p.NewTasks(ctx), host: host, log: log, inbox: inbox,
		coming: p2p.NewMessageLimiter(), going: p2p.NewLimiter(mailOfPeer*maxFounders, mailOfPeer),
	}
}

// post never blocks.
func (r *mailroom) post(l Letter) {
	to, err := peer.Decode(l.To)
	if err != nil {
		return // no message ever came from such a name
	}
	leave, ok := r.going.Acquire(to)
	if !ok {
		return
	}
	r.Go(func() {
		defer leave()
		if err := r.send(to, l.Message); err != nil && r.Ctx.Err() == nil {
			r.log.Debug("founding message lost", "peer", to, "error", err)
		}
	})
}

func (r *mailroom) send(to peer.ID, raw []byte) error {
	ctx, cancel := context.WithTimeout(r.Ctx, mailTimeout)
	defer cancel()
	s, err := r.host.Open(ctx, to, genesisProtocol)
	if err != nil {
		return fmt.Errorf("open stream: %w", err)
	}
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })() // a peer that takes nothing must not hold up Close
	if err := wire.WriteBlock(s, raw); err != nil {
		return errors.Join(err, s.Reset())
	}
	_ = s.Close() // whoever has read the message has hung up already
	return nil
}

// receive reads a peer's message. The sender's name is the one that the connection
// authenticated.
func (r *mailroom) receive(s network.Stream) {
	defer func() { _ = s.Reset() }() // nothing is ever sent back on it
	err := s.SetReadDeadline(time.Now().Add(2 * mailTimeout))
	if err == nil {
		from := s.Conn().RemotePeer().String()
		err = r.coming.Read(s, maxMessage, func(raw []byte) error { return r.deliver(from, raw) })
	}
	if err != nil {
		r.log.Debug("founding message refused", "peer", s.Conn().RemotePeer().String(), "error", err)
	}
}

// deliver waits until the machine takes the message: it may be busy with signatures, or with its disk.
func (r *mailroom) deliver(from string, raw []byte) error {
	msg, err := decodeMessage(raw)
	if err != nil {
		return err
	}
	select {
	case r.inbox <- letter{from, msg}:
		return nil
	case <-r.Ctx.Done():
		return r.Ctx.Err()
	}
}
