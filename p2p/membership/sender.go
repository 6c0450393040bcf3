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
	// packetTimeout bounds opening a packet stream and writing one packet. It exceeds the probe timeout, so a stream
	// that opens late still serves the next probe.
	packetTimeout = 3 * time.Second

	// packetRetryDelay is how long packets to an unreachable peer are dropped before the next attempt.
	packetRetryDelay = time.Second

	// packetIdleTimeout is how long an unused packet stream stays open. By then the peer is dead or removed, because
	// every probe round uses the stream.
	packetIdleTimeout = 5 * time.Minute

	// senderCheckInterval is how often an idle sender checks that its peer is still connected. A member closes most
	// connections soon after joining, and a stream pins its connection's memory, about 50 KB.
	senderCheckInterval = 20 * time.Second
)

// sender owns the streams to one peer: one for packets addressed to it, and one for packets that it forwards.
type sender struct {
	t       *gossipTransport
	to      peer.ID
	queue   chan outboundPacket
	direct  *packetStream // nil until needed, and after an error
	forward *packetStream
	retryAt time.Time // earliest time to reopen direct
}

// outboundPacket is a queued packet.
type outboundPacket struct {
	to     peer.ID
	packet []byte
	hubs   []peer.ID // hubs left to try, for an indirect peer
	noAck  bool      // the hub is slow; do not wait for its ack
	// substituted means that hubs lists the substitutes, because no hub was usable.
	substituted bool
}

// packetStream is a stream with its delta encoding state.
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
				_ = open.stream.Reset() // discards unsent data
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
				s.t.log.Debug("failed to send gossip packet", "peer", s.to.String(), "error", err)
			}
		}
	}
}

func (s *sender) send(packet []byte) error {
	if s.direct == nil {
		ctx, cancel := context.WithTimeout(s.t.Ctx, packetTimeout)
		defer cancel()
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

// forwardOrFailOver sends p through this peer, or through the next hub if that fails.
func (s *sender) forwardOrFailOver(p outboundPacket) {
	result := forwardNack
	if p.noAck || !s.t.hubs.isBackingOff(s.to) {
		var err error
		if result, err = s.sendForward(p); err != nil {
			s.forward = nil
			s.t.hubs.backOff(s.to, errors.Is(err, context.DeadlineExceeded))
			s.t.log.Debug("failed to forward gossip packet through hub", "peer", s.to.String(), "error", err)
		}
	}
	if result != forwardAck && !p.noAck {
		_ = s.t.sendViaHub(p) // fails only on shutdown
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
