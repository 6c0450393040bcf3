package membership

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/wire"
)

const (
	// packetTimeout bounds opening a packet stream and writing one packet. It
	// is longer than a probe waits, so a late stream still serves the next one.
	packetTimeout = 3 * time.Second

	// packetRetryDelay is how long packets to an unreachable peer are dropped before
	// the next is tried.
	packetRetryDelay = time.Second

	// packetIdleTimeout is after what silence the packet stream to a peer is given up: it
	// is dead or was removed, or every probe round would have used the stream.
	packetIdleTimeout = 5 * time.Minute

	// senderCheckInterval is how often a silent sender looks whether its peer is still connected. A member closes most
	// connections soon after it joined, and a stream holds on to all that its connection had, some 50 KB.
	senderCheckInterval = 20 * time.Second
)

// sender has the streams to one peer: for packets that are its own, and for those that it passes on.
type sender struct {
	t       *gossipTransport
	to      peer.ID
	queue   chan outboundPacket
	direct  *packetStream // nil until it is needed, and after an error
	forward *packetStream
	retryAt time.Time // of opening own
}

// outboundPacket is a packet on its way.
type outboundPacket struct {
	to     peer.ID
	packet []byte
	hubs   []peer.ID // to be asked still, for one that is far
	noAck  bool      // the hub is slow: nobody waits for its answer
}

// packetStream is a stream and the packets that its other end has had.
type packetStream struct {
	stream network.Stream
	codec  wire.DeltaCodec
}

func (s *packetStream) write(packet []byte) error {
	_, err := s.stream.Write(s.codec.Encode(nil, packet))
	return err
}

func (s *sender) run() {
	defer func() {
		for _, open := range []*packetStream{s.direct, s.forward} {
			if open != nil {
				_ = open.stream.Reset() // nobody reads what is left
			}
		}
	}()
	used := time.Now()
	for {
		select {
		case <-s.t.Ctx.Done():
			return
		case <-time.After(senderCheckInterval):
			if (time.Since(used) >= packetIdleTimeout || !s.t.host.IsConnected(s.to)) && s.t.removeIdleQueue(s.to, s.queue) {
				return
			}
		case p := <-s.queue:
			used = time.Now()
			if p.to != s.to {
				s.forwardOrFailOver(p)
				continue
			}
			if s.direct == nil && time.Now().Before(s.retryAt) {
				continue
			}
			if err := s.send(p.packet); err != nil {
				s.direct, s.retryAt = nil, time.Now().Add(packetRetryDelay)
				s.t.log.Debug("gossip packet lost", "peer", s.to.String(), "error", err)
			}
		}
	}
}

func (s *sender) send(packet []byte) error {
	if s.direct == nil {
		ctx, cancel := context.WithTimeout(s.t.Ctx, packetTimeout)
		defer cancel()
		s.t.router.waitDirect(ctx, s.to)
		stream, err := s.t.host.Open(ctx, s.to, s.t.packetProto)
		if err != nil {
			return err
		}
		s.direct = &packetStream{stream: stream}
	}
	stream := s.direct.stream
	defer context.AfterFunc(s.t.Ctx, func() { _ = stream.Reset() })()
	err := stream.SetWriteDeadline(time.Now().Add(packetTimeout))
	if err == nil {
		err = s.direct.write(packet)
	}
	if err != nil {
		_ = stream.Reset()
	}
	return err
}

// forwardOrFailOver has this peer pass a packet on, or asks the next hub.
func (s *sender) forwardOrFailOver(p outboundPacket) {
	result := forwardNack
	if p.noAck || !s.t.hubs.isBackingOff(s.to) {
		var err error
		if result, err = s.sendForward(p); err != nil {
			s.forward = nil
			s.t.hubs.backOff(s.to, errors.Is(err, context.DeadlineExceeded))
			s.t.log.Debug("a hub does not pass packets on", "peer", s.to.String(), "error", err)
		}
	}
	if result != forwardAck && !p.noAck {
		_ = s.t.sendViaHub(p) // it fails at the end only
	}
}

func (s *sender) sendForward(p outboundPacket) (result byte, err error) {
	ctx, cancel := context.WithTimeout(s.t.Ctx, hubAckTimeout)
	defer cancel()
	if s.forward == nil {
		stream, err := s.t.host.Open(ctx, s.to, s.t.forwardProto)
		if err != nil {
			return forwardNack, err
		}
		s.forward = &packetStream{stream: stream}
	}
	stream := s.forward.stream
	defer context.AfterFunc(ctx, func() { _ = stream.Reset() })()
	req := forwardRequest{wantAck: !p.noAck && !s.t.hubs.seenRecently(s.to), to: p.to, packet: p.packet}
	ack := [1]byte{forwardAck}
	if err = s.forward.write(req.encode()); err == nil && req.wantAck {
		_, err = stream.Read(ack[:])
	}
	if err != nil {
		_ = stream.Reset()
		return forwardNack, cmp.Or(ctx.Err(), err) // the deadline resets the stream
	}
	if req.wantAck {
		s.t.hubs.markSeen(s.to)
	}
	return ack[0], nil
}
