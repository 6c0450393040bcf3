package discovery

import (
	"context"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/token"
)

const (
	// mdnsJitter spreads what many nodes send on one occasion (RFC 6762 §5.2, §6).
	mdnsJitter = 100 * time.Millisecond
	// mdnsMinGap is the least time between two announcements (RFC 6762 §6).
	mdnsMinGap = time.Second

	// After a start or a change of addresses a node announces itself and asks at
	// once and after 1, 2, 4 … seconds, so that nodes which start at the same
	// instant, or a switch that forwards late, cost a second and not a minute.
	mdnsInitialInterval = time.Second
	// mdnsInitialQueries is how often a node asks though somebody was heard. Those that
	// it missed will be heard with their next announcement.
	mdnsInitialQueries = 3
	// After that, rarely, and more rarely the more nodes there are: a LAN carries
	// one announcement in mdnsIntervalPerPeer seconds, some 30 bytes/s.
	mdnsIntervalPerPeer = 6 * time.Second
	mdnsMinInterval     = time.Minute
	mdnsMaxInterval     = 10 * time.Minute

	// mdnsRefreshInterval is how often the machine's addresses are looked at.
	mdnsRefreshInterval = 10 * time.Second

	// mdnsPeerTTL is how long a node counts as being on the LAN.
	mdnsPeerTTL = 2 * mdnsMaxInterval
	// maxMDNSPeersPerIP is how many nodes one address may announce in that time, as a machine that is installed anew is another
	// node. If nobody answers there, half of the dials are left for others.
	maxMDNSPeersPerIP = maxDials / 2
)

// Multicast is multicast DNS on the LANs that a machine is on.
type Multicast interface {
	// Refresh joins what is new, and reports whether addresses changed.
	Refresh() (changed bool)
	// Ports are those that the host listens on, by address: one announcement each.
	Ports() map[netip.Addr]uint16
	// Send sends one packet from one of the machine's addresses.
	Send(packet []byte, from netip.Addr) error
	// Receive blocks until a packet comes or the socket is closed.
	Receive(packet []byte) (n int, from netip.Addr, err error)
	Close() error
}

// mdns announces this node on its LANs and hears others.
type mdns struct {
	socket Multicast
	self   peer.ID
	// onDiscovered is told who is there, and whether it knows only a token that was
	// replaced.
	onDiscovered func(info peer.AddrInfo, previous bool)
	// onDuplicate is told where our ID is announced and this node is not. What is heard may be an echo.
	onDuplicate func(from netip.Addr, port uint16)
	log         *slog.Logger

	mu              sync.Mutex
	codecs          []*mdnsCodec // of the present token, then of those that it replaced
	peers           map[peer.ID]mdnsPeer
	previousQueried bool          // somebody asked by the name of a former token
	queried         chan struct{} // somebody asks
	rotated         chan struct{} // the token was replaced
}

// mdnsPeer is where a node was announced first, and when last.
type mdnsPeer struct {
	from     netip.Addr
	lastSeen time.Time
}

func newMDNS(
	socket Multicast, n token.Networks, self peer.ID, onDiscovered func(peer.AddrInfo, bool), onDuplicate func(netip.Addr, uint16),
	log *slog.Logger,
) *mdns {
	return &mdns{
		socket: socket, codecs: mdnsCodecs(n), self: self, onDiscovered: onDiscovered, onDuplicate: onDuplicate, log: log,
		peers: map[peer.ID]mdnsPeer{}, queried: make(chan struct{}, 1), rotated: make(chan struct{}, 1),
	}
}

func mdnsCodecs(n token.Networks) []*mdnsCodec {
	codecs := []*mdnsCodec{newMDNSCodec(n.Current)}
	for _, previous := range n.Previous[:min(len(n.Previous), token.MaxPreviousNetworks)] {
		codecs = append(codecs, newMDNSCodec(previous))
	}
	return codecs
}

// setNetworks changes the names under which this node announces itself, asks and
// answers. Those of former tokens are answered and not announced: whoever was
// away asks when it starts.
func (m *mdns) setNetworks(n token.Networks) {
	codecs := mdnsCodecs(n)
	m.mu.Lock()
	m.codecs = codecs
	m.mu.Unlock()
	select {
	case m.rotated <- struct{}{}:
	default: // the announcement is due already
	}
}

// run announces and listens until ctx ends, and closes the socket.
func (m *mdns) run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { m.receiveLoop(ctx) })
	m.announceLoop(ctx)
	if err := m.socket.Close(); err != nil {
		m.log.Debug("mDNS", "error", err)
	}
	wg.Wait()
}

func (m *mdns) announceLoop(ctx context.Context) {
	m.socket.Refresh()
	round := 0
	next := time.NewTimer(rand.N(mdnsJitter))
	ticker := time.NewTicker(mdnsRefreshInterval)
	answer := time.NewTimer(time.Hour)
	answer.Stop()
	defer next.Stop()
	defer ticker.Stop()
	defer answer.Stop()
	var last time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			if m.socket.Refresh() {
				round = 0
				next.Reset(rand.N(mdnsJitter))
			}
		case <-m.rotated:
			round = 0
			next.Reset(rand.N(mdnsJitter))
		case <-next.C:
			peers := m.countPeers(time.Now())
			interval := mdnsInterval(round, peers)
			m.announce(round < mdnsInitialQueries || peers == 0)
			last = time.Now()
			round++
			next.Reset(interval - interval/8 + rand.N(interval/4))
		case <-m.queried:
			answer.Reset(max(0, mdnsMinGap-time.Since(last)) + rand.N(mdnsJitter))
		case <-answer.C:
			m.announce(false)
			last = time.Now()
		}
	}
}

// mdnsInterval is how long to wait after announcing for the round-th time, from
// 0, with that many others on the LAN.
func mdnsInterval(round, peers int) time.Duration {
	steady := min(mdnsMaxInterval, max(mdnsMinInterval, time.Duration(peers+1)*mdnsIntervalPerPeer))
	switch {
	case round >= 10:
		return steady
	case round < mdnsInitialQueries:
		return mdnsInitialInterval << round
	}
	// Each node counts its neighbours, so that all together speak at most twice as often as on a LAN at rest.
	return min(steady, max(mdnsInitialInterval<<round, time.Duration(peers)*mdnsIntervalPerPeer/2))
}

// announce sends an announcement from each address, and the question if asked to.
func (m *mdns) announce(query bool) {
	m.mu.Lock()
	codecs := m.codecs
	if !m.previousQueried {
		codecs = codecs[:1]
	}
	m.previousQueried = false
	m.mu.Unlock()
	for from, port := range m.socket.Ports() {
		var err error
		for _, codec := range codecs {
			var packet []byte
			if packet, err = codec.encode(announcement{id: m.self, port: port}); err == nil {
				err = m.socket.Send(packet, from)
			}
			if err != nil {
				break
			}
		}
		if err == nil && query {
			err = m.socket.Send(codecs[0].query, from)
		}
		if err != nil {
			// A cable that is out. The next round may do better.
			m.log.Debug("mDNS", "from", from.String(), "error", err)
		}
	}
}

func (m *mdns) receiveLoop(ctx context.Context) {
	packet := make([]byte, maxMDNSPacket+1)
	for {
		n, from, err := m.socket.Receive(packet)
		if err != nil {
			if ctx.Err() == nil {
				m.log.Warn("mDNS hears nothing more", "error", err)
			}
			return
		}
		isQuery, a, previous, err := m.decode(packet[:n])
		switch {
		case err != nil:
		case a.id == m.self:
			if _, own := m.socket.Ports()[from]; !own {
				m.onDuplicate(from, a.port)
			}
		case isQuery:
			m.mu.Lock()
			m.previousQueried = m.previousQueried || previous
			m.mu.Unlock()
			select {
			case m.queried <- struct{}{}:
			default: // an answer is due already
			}
		default:
			m.handleAnnouncement(a, from, previous)
		}
	}
}

// decode reads a packet under whichever of this node's names it has.
func (m *mdns) decode(packet []byte) (isQuery bool, a announcement, previous bool, err error) {
	m.mu.Lock()
	codecs := m.codecs
	m.mu.Unlock()
	for i, codec := range codecs {
		if isQuery, a, err = codec.decode(packet); err == nil {
			return isQuery, a, i > 0, nil
		}
	}
	return false, announcement{}, false, err
}

func (m *mdns) handleAnnouncement(a announcement, from netip.Addr, previous bool) {
	if !m.recordPeer(a.id, from) {
		return
	}
	addrs := address.Transports(from, int(a.port))
	m.onDiscovered(peer.AddrInfo{ID: a.id, Addrs: addrs[:]}, previous)
}

// recordPeer returns false for a node that is one too many at its address.
func (m *mdns) recordPeer(id peer.ID, from netip.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	before, known := m.peers[id]
	if !known {
		same := 0
		for _, other := range m.peers {
			if other.from == from {
				same++
			}
		}
		if same >= maxMDNSPeersPerIP || len(m.peers) >= maxTargets {
			return false
		}
		before.from = from
	}
	m.peers[id] = mdnsPeer{before.from, time.Now()}
	return true
}

// countPeers counts who was heard of late.
func (m *mdns) countPeers(now time.Time) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.peers, func(_ peer.ID, p mdnsPeer) bool { return now.Sub(p.lastSeen) > mdnsPeerTTL })
	return len(m.peers)
}
