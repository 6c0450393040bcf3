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

	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/multicast"
	"github.com/muster-edge/muster/p2p/token"
)

const (
	// mdnsJitter spreads out packets that many nodes send for the same event (RFC 6762 §5.2, §6).
	mdnsJitter = 100 * time.Millisecond
	// mdnsMinGap is the minimum time between announcements (RFC 6762 §6).
	mdnsMinGap = time.Second

	// After starting or changing addresses, a node announces and queries immediately and then after 1, 2, 4 … seconds.
	// If nodes start simultaneously, or a switch is slow to begin forwarding, discovery is then delayed by a second
	// instead of a minute.
	mdnsInitialInterval = time.Second
	// mdnsInitialQueries is the number of queries that are sent even if a peer has responded. Missed peers are found by
	// their next announcement.
	mdnsInitialQueries = 3
	// In the steady state the interval grows with the number of nodes, so that a LAN carries one announcement per
	// mdnsIntervalPerPeer, about 30 bytes/s.
	mdnsIntervalPerPeer = 6 * time.Second
	mdnsMinInterval     = time.Minute
	mdnsMaxInterval     = 10 * time.Minute

	// mdnsRefreshInterval is how often the machine's addresses are checked.
	mdnsRefreshInterval = 10 * time.Second

	// mdnsPeerTTL is how long a node is considered present after its last announcement.
	mdnsPeerTTL = 2 * mdnsMaxInterval
	// maxMDNSPeersPerIP is how many node IDs one address may announce within mdnsPeerTTL. It allows several, because a
	// reinstalled machine gets a new ID. Even if none of them responds, they occupy only half of the concurrent dials.
	maxMDNSPeersPerIP = maxDials / 2
)

// Multicast is a multicast DNS socket on all of a machine's LANs.
type Multicast interface {
	// Refresh joins the group on new interfaces, and reports whether addresses changed.
	Refresh() (changed bool)
	// Ports returns the host's listening port for each address. Each address gets one announcement.
	Ports() map[netip.Addr]uint16
	// Send sends one packet from one of the machine's addresses.
	Send(packet []byte, from netip.Addr) error
	// Receive blocks until a packet arrives or the socket is closed.
	Receive(packet []byte) (n int, from netip.Addr, err error)
	Close() error
}

// mdns announces this node on its LANs and receives other nodes' announcements.
type mdns struct {
	socket Multicast
	self   peer.ID
	// onDiscovered is called for each announced peer. previous is set if the peer used a previous token.
	onDiscovered func(hint peerHint, previous bool)
	// describe returns the content of this node's announcements.
	describe func() peerHint
	// onDuplicate is called when our ID is announced from a foreign address. The packet may be an echo.
	onDuplicate func(from netip.Addr, port uint16)
	log         *slog.Logger

	mu              sync.Mutex
	codecs          []*mdnsCodec // for the current token, then the previous ones
	peers           map[peer.ID]mdnsPeer
	previousQueried bool          // a query used a previous token's name
	queried         chan struct{} // signals a query
	rotated         chan struct{} // signals a token rotation
}

// mdnsPeer holds the source of a node's first announcement and the time of its latest.
type mdnsPeer struct {
	from     netip.Addr
	lastSeen time.Time
}

func newMDNS(
	socket Multicast, n token.Networks, self peer.ID, onDiscovered func(peerHint, bool),
	onDuplicate func(netip.Addr, uint16), log *slog.Logger,
) *mdns {
	return &mdns{
		socket: socket, codecs: mdnsCodecs(n), self: self, onDiscovered: onDiscovered, onDuplicate: onDuplicate, log: log,
		peers: map[peer.ID]mdnsPeer{}, queried: make(chan struct{}, 1), rotated: make(chan struct{}, 1),
		describe: func() peerHint { return peerHint{} },
	}
}

func mdnsCodecs(n token.Networks) []*mdnsCodec {
	codecs := []*mdnsCodec{newMDNSCodec(n.Current)}
	for _, previous := range n.Previous[:min(len(n.Previous), token.MaxPreviousNetworks)] {
		codecs = append(codecs, newMDNSCodec(previous))
	}
	return codecs
}

// setNetworks changes the mDNS names that this node announces, queries and answers. For the names of previous tokens it
// only answers queries. That is enough, because a node that missed a rotation sends a query when it starts.
func (m *mdns) setNetworks(n token.Networks) {
	codecs := mdnsCodecs(n)
	m.mu.Lock()
	m.codecs = codecs
	m.mu.Unlock()
	select {
	case m.rotated <- struct{}{}:
	default: // already signalled
	}
}

// run announces and listens until ctx is done, then closes the socket.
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

// mdnsInterval returns the delay after the given round of announcements, counted from 0, with that many peers on the
// LAN.
func mdnsInterval(round, peers int) time.Duration {
	steady := min(mdnsMaxInterval, max(mdnsMinInterval, time.Duration(peers+1)*mdnsIntervalPerPeer))
	interval := backoff.Policy{Min: mdnsInitialInterval, Max: steady}.Delay(round + 1)
	if round < mdnsInitialQueries {
		return interval
	}
	// Scale with the number of peers, so that the LAN's total rate is at most twice that of the steady state.
	return min(steady, max(interval, time.Duration(peers)*mdnsIntervalPerPeer/2))
}

// announce sends an announcement from each address, and a query if query is set.
func (m *mdns) announce(query bool) {
	m.mu.Lock()
	codecs := m.codecs
	if !m.previousQueried {
		codecs = codecs[:1]
	}
	m.previousQueried = false
	m.mu.Unlock()
	own := m.describe()
	for from, port := range m.socket.Ports() {
		var err error
		for _, codec := range codecs {
			var packet []byte
			a := announcement{id: m.self, port: port, rank: own.rank, crowded: own.crowded}
			if packet, err = codec.encode(a); err == nil {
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
			// The link may be down. The next round retries.
			m.log.Debug("mDNS", "from", from.String(), "error", err)
		}
	}
}

func (m *mdns) receiveLoop(ctx context.Context) {
	packet := make([]byte, multicast.MaxPacket+1)
	for {
		n, from, err := m.socket.Receive(packet)
		if err != nil {
			if ctx.Err() == nil {
				m.log.Warn("mDNS receiver stopped", "error", err)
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
			default: // already signalled
			}
		default:
			m.handleAnnouncement(a, from, previous)
		}
	}
}

// decode decodes a packet with the first codec that accepts it.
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
	m.onDiscovered(peerHint{peer.AddrInfo{ID: a.id, Addrs: addrs[:]}, a.rank, a.crowded}, previous)
}

// recordPeer records an announcement. It returns false if the peer exceeds the per-address or total limit.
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

// countPeers removes expired peers and returns the number that remain.
func (m *mdns) countPeers(now time.Time) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.peers, func(_ peer.ID, p mdnsPeer) bool { return now.Sub(p.lastSeen) > mdnsPeerTTL })
	return len(m.peers)
}
