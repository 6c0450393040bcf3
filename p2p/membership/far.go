package membership

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p"
)

// Memberlist wants to talk to every member, and a member of a large site is connected to few (see Neighbours). What is
// for one that is far goes to a hub, which sends it on as if it were its own: memberlist asks of no packet who brought
// it, and any member may say anything anyway.

const (
	passProtocols = "/muster/gossip-pass/1/"

	// A hub that was not heard for hubTrust is asked to say whether it passes a packet on. One that stays silent
	// for hubPatience may be dead: then the next gets the packet, while the probe still waits, and this one none
	// before hubRest is over.
	hubTrust    = 3 * time.Second
	hubPatience = 400 * time.Millisecond
	hubRest     = 10 * time.Second

	// A node has a hub pass on some 5 packets a second when there is news, and one when there is none. One that floods
	// waits for its answers, and others' packets do not suffer from it.
	passedPerSecond = 50
	passedBurst     = 100

	// Hubs are slow because their machines are busy. Handshakes with everybody instead would keep them busy for ever, so
	// a node asks for few.
	reachEvery = 10 * time.Second
	reachBurst = 4

	// maxPassingOfPeer are streams of one peer: its own and the one that it lost.
	maxPassingOfPeer = 2
)

// A hub's answers, a byte for each packet that it was asked to pass on.
const (
	notPassed byte = 0 // it is not connected to that one
	passed    byte = 1
)

// company is whom a membership can talk to directly.
type company struct{ cfg Config }

func (c company) neighbours() *p2p.Neighbours {
	if c.cfg.Neighbours == nil {
		return nil
	}
	return c.cfg.Neighbours()
}

// isFar tells whether a member is to be reached through a hub. A connection that is there is used, for
// whatever it was made.
func (c company) isFar(p peer.ID) bool { return c.neighbours().Far(p) && !c.cfg.Host.Reaches(p) }

// hubsFor returns the hubs in the order in which they are asked to pass something on to a member. Both ends of a
// pair begin with the same one: so a probe's answer carries QUIC's acknowledgement, too. Other pairs begin with
// others, and share the work.
func (c company) hubsFor(p peer.ID) []peer.ID {
	hubs, self := c.neighbours().Hubs(), c.cfg.Host.ID()
	if len(hubs) == 0 {
		return nil
	}
	first := (int(self[len(self)-1]) + int(p[len(p)-1])) % len(hubs)
	return slices.Concat(hubs[first:], hubs[:first])
}

// instead returns whom to ask for what all members know: p itself unless it is far.
func (c company) instead(p peer.ID) peer.ID {
	if !c.isFar(p) {
		return p
	}
	near := slices.DeleteFunc(slices.Clone(c.neighbours().Near()), func(n peer.ID) bool {
		return !c.cfg.Host.Reaches(n)
	})
	if len(near) == 0 {
		return p
	}
	return near[rand.N(len(near))]
}

// await returns when a member is not far any more, or with the context's end.
func (c company) await(ctx context.Context, p peer.ID) {
	for {
		changed := c.cfg.Host.Changed()
		if !c.isFar(p) {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// pulse is which peers were heard of late, and which hubs did not answer.
type pulse struct {
	mu     sync.Mutex
	heard  map[peer.ID]time.Time // when peers last sent a packet
	silent map[peer.ID]time.Time // when hubs that did not answer are asked again
	slow   map[peer.ID]bool      // hubs of which the last answer did not come in time
}

func newPulse() *pulse {
	return &pulse{
		heard: make(map[peer.ID]time.Time), silent: make(map[peer.ID]time.Time), slow: make(map[peer.ID]bool),
	}
}

// hear notes that a peer lives.
func (u *pulse) hear(p peer.ID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.heard[p] = time.Now()
}

func (u *pulse) heardLately(p peer.ID) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return time.Since(u.heard[p]) < hubTrust
}

// rest has a hub that did not answer asked for nothing, for a time. A slow one may well have passed the packet on.
func (u *pulse) rest(hub peer.ID, slow bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.silent[hub], u.slow[hub] = time.Now().Add(hubRest), slow
}

func (u *pulse) isSlow(hub peer.ID) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.slow[hub] && time.Now().Before(u.silent[hub])
}

func (u *pulse) rests(hub peer.ID) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return time.Now().Before(u.silent[hub])
}

// throughHub gives a packet to the next hub that may pass it on. Without one it asks for a connection.
func (t *gossipTransport) throughHub(p parcel) error {
	for len(p.hubs) > 0 {
		hub := p.hubs[0]
		p.hubs = p.hubs[1:]
		if !t.pulse.rests(hub) && t.host.Reaches(hub) {
			return t.enqueue(hub, p)
		}
	}
	hubs := t.company.neighbours().Hubs()
	if i := slices.IndexFunc(hubs, t.pulse.isSlow); i >= 0 && !t.reaching.Allow() {
		p.blind = true // late, but it passes packets on
		return t.enqueue(hubs[i], p)
	}
	t.company.cfg.Reach(p.to)
	return t.enqueue(p.to, p)
}

// passPackets is the hub's side: it sends on what a peer has for others, never through another hub.
func (t *gossipTransport) passPackets(s network.Stream) {
	defer func() { _ = s.Reset() }()
	release, ok := t.passing.Acquire(s.Conn().RemotePeer())
	if !ok {
		return
	}
	defer release()
	pace := rate.NewLimiter(passedPerSecond, passedBurst)
	r := bufio.NewReader(s)
	var received wire.History
	for {
		raw, err := received.Decode(r, maxLetter)
		if err == nil {
			err = pace.Wait(t.Ctx)
		}
		if err != nil {
			return
		}
		l, err := openLetter(raw)
		if err != nil {
			t.log.Debug("packet to pass on refused", "peer", s.Conn().RemotePeer().String(), "error", err)
			return
		}
		answer := notPassed
		if t.host.Reaches(l.to) && t.enqueue(l.to, parcel{to: l.to, packet: l.packet}) == nil {
			answer = passed
		}
		if !l.ask {
			continue
		}
		if _, err := s.Write([]byte{answer}); err != nil {
			return
		}
	}
}

// letter is a packet on its way to a hub.
type letter struct {
	ask    bool // the hub is to answer
	to     peer.ID
	packet []byte
}

const (
	maxLetter = 2 + maxIDSize + maxGossipPacket + 512
	letterAsk = 1
)

// encode returns flags (1) ‖ peer ID after its length ‖ packet.
func (l letter) encode() []byte {
	b := []byte{0}
	if l.ask {
		b[0] = letterAsk
	}
	return append(wire.AppendBytes(b, string(l.to)), l.packet...)
}

var errLetter = errors.New("it does not say for whom it is")

func openLetter(b []byte) (letter, error) {
	r := wire.Reader{Rest: b}
	flags := r.Byte()
	to, err := peer.IDFromBytes(r.Bytes("peer ID", maxIDSize))
	if err != nil {
		return letter{}, fmt.Errorf("%w: %w", errLetter, err)
	}
	return letter{ask: flags&letterAsk != 0, to: to, packet: r.Rest}, nil
}
