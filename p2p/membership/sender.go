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

	// packetRetry is how long packets to an unreachable peer are dropped before
	// the next is tried.
	packetRetry = time.Second

	// packetIdle is after what silence the packet stream to a peer is given up: it
	// is dead or was removed, or every probe round would have used the stream.
	packetIdle = 5 * time.Minute

	// packetLook is how often a silent sender looks whether its peer is still connected. A member closes most
	// connections soon after it joined, and a stream holds on to all that its connection had, some 50 KB.
	packetLook = 20 * time.Second
)

// sender has the streams to one peer: for packets that are its own, and for those that it passes on.
type sender struct {
	t        *gossipTransport
	to       peer.ID
	queue    chan parcel
	own      *packetStream // nil until it is needed, and after an error
	toOthers *packetStream
	retryAt  time.Time // of opening own
}

// parcel is a packet on its way.
type parcel struct {
	to     peer.ID
	packet []byte
	hubs   []peer.ID // to be asked still, for one that is far
	blind  bool      // the hub is slow: nobody waits for its answer
}

// packetStream is a stream and the packets that its other end has had.
type packetStream struct {
	stream network.Stream
	sent   wire.History
}

func (s *packetStream) write(packet []byte) error {
	_, err := s.stream.Write(s.sent.Encode(nil, packet))
	return err
}

func (s *sender) run() {
	defer func() {
		for _, open := range []*packetStream{s.own, s.toOthers} {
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
		case <-time.After(packetLook):
			if (time.Since(used) >= packetIdle || !s.t.host.Reaches(s.to)) && s.t.retire(s.to, s.queue) {
				return
			}
		case p := <-s.queue:
			used = time.Now()
			if p.to != s.to {
				s.askHub(p)
				continue
			}
			if s.own == nil && time.Now().Before(s.retryAt) {
				continue
			}
			if err := s.send(p.packet); err != nil {
				s.own, s.retryAt = nil, time.Now().Add(packetRetry)
				s.t.log.Debug("gossip packet lost", "peer", s.to.String(), "error", err)
			}
		}
	}
}

func (s *sender) send(packet []byte) error {
	if s.own == nil {
		ctx, cancel := context.WithTimeout(s.t.Ctx, packetTimeout)
		defer cancel()
		s.t.company.await(ctx, s.to)
		stream, err := s.t.host.Open(ctx, s.to, s.t.packet)
		if err != nil {
			return err
		}
		s.own = &packetStream{stream: stream}
	}
	stream := s.own.stream
	defer context.AfterFunc(s.t.Ctx, func() { _ = stream.Reset() })()
	err := stream.SetWriteDeadline(time.Now().Add(packetTimeout))
	if err == nil {
		err = s.own.write(packet)
	}
	if err != nil {
		_ = stream.Reset()
	}
	return err
}

// askHub has this peer pass a packet on, or asks the next hub.
func (s *sender) askHub(p parcel) {
	answer := notPassed
	if p.blind || !s.t.pulse.rests(s.to) {
		var err error
		if answer, err = s.passThrough(p); err != nil {
			s.toOthers = nil
			s.t.pulse.rest(s.to, errors.Is(err, context.DeadlineExceeded))
			s.t.log.Debug("a hub does not pass packets on", "peer", s.to.String(), "error", err)
		}
	}
	if answer != passed && !p.blind {
		_ = s.t.throughHub(p) // it fails at the end only
	}
}

func (s *sender) passThrough(p parcel) (answer byte, err error) {
	ctx, cancel := context.WithTimeout(s.t.Ctx, hubPatience)
	defer cancel()
	if s.toOthers == nil {
		stream, err := s.t.host.Open(ctx, s.to, s.t.pass)
		if err != nil {
			return notPassed, err
		}
		s.toOthers = &packetStream{stream: stream}
	}
	stream := s.toOthers.stream
	defer context.AfterFunc(ctx, func() { _ = stream.Reset() })()
	l := letter{ask: !p.blind && !s.t.pulse.heardLately(s.to), to: p.to, packet: p.packet}
	said := [1]byte{passed}
	if err = s.toOthers.write(l.encode()); err == nil && l.ask {
		_, err = stream.Read(said[:])
	}
	if err != nil {
		_ = stream.Reset()
		return notPassed, cmp.Or(ctx.Err(), err) // the deadline resets the stream
	}
	if l.ask {
		s.t.pulse.hear(s.to)
	}
	return said[0], nil
}
