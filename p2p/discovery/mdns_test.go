package discovery

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/multicast"
	"github.com/muster-edge/muster/p2p/token"
)

// fakeLAN is a LAN in virtual time.
type fakeLAN struct {
	mu       sync.Mutex
	nodes    []*fakeMulticast
	bytes    int
	last     time.Time // of any packet
	dropping bool      // drops all packets
}

type fakeMulticast struct {
	lan  *fakeLAN
	addr netip.Addr
	in   chan []byte
	from chan netip.Addr
	done chan struct{}
}

func (w *fakeLAN) attach(n int) *fakeMulticast {
	node := &fakeMulticast{
		lan: w, addr: netip.AddrFrom4([4]byte{192, 0, 2, byte(n)}),
		in: make(chan []byte, 1000), from: make(chan netip.Addr, 1000), done: make(chan struct{}),
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes = append(w.nodes, node)
	return node
}

func (w *fakeLAN) traffic() (bytes int, last time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.bytes, w.last
}

func (n *fakeMulticast) Refresh() bool                { return false }
func (n *fakeMulticast) Ports() map[netip.Addr]uint16 { return map[netip.Addr]uint16{n.addr: 7946} }
func (n *fakeMulticast) Close() error                 { close(n.done); return nil }

func (n *fakeMulticast) Send(packet []byte, from netip.Addr) error {
	n.lan.mu.Lock()
	defer n.lan.mu.Unlock()
	n.lan.bytes += len(packet) + 42 // Ethernet, IP and UDP headers
	n.lan.last = time.Now()
	for _, other := range n.lan.nodes {
		if !n.lan.dropping {
			other.in <- append([]byte(nil), packet...)
			other.from <- from
		}
	}
	return nil
}

func (n *fakeMulticast) Receive(packet []byte) (int, netip.Addr, error) {
	select {
	case p := <-n.in:
		return copy(packet, p), <-n.from, nil
	case <-n.done:
		return 0, netip.Addr{}, net.ErrClosed
	}
}

// mdnsNode records what one node discovers on a fakeLAN.
type mdnsNode struct {
	id   peer.ID
	mu   sync.Mutex
	seen map[peer.ID]time.Duration // first discovery, relative to the start of the test

	conflicts int
}

func (n *mdnsNode) peerCount() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.seen)
}

func startMDNS(t *testing.T, w *fakeLAN, n token.Network, number int, start time.Time) *mdnsNode {
	return startMDNSAs(t, w, n, number, number, start)
}

func startMDNSAs(t *testing.T, w *fakeLAN, n token.Network, number, id int, start time.Time) *mdnsNode {
	node := &mdnsNode{id: identitytest.PeerID(t, id), seen: map[peer.ID]time.Duration{}}
	m := newMDNS(w.attach(number), token.Networks{Current: n}, node.id, func(info peerHint, _ bool) {
		node.mu.Lock()
		defer node.mu.Unlock()
		if _, ok := node.seen[info.ID]; !ok {
			node.seen[info.ID] = time.Since(start)
		}
		require.Contains(t, info.Addrs[0].String(), "/ip4/192.0.2.")
	}, func(netip.Addr, uint16) {
		node.mu.Lock()
		defer node.mu.Unlock()
		node.conflicts++
	}, discardLog)
	runMDNS(t, m)
	return node
}

var discardLog = slog.New(slog.DiscardHandler)

func runMDNS(t *testing.T, m *mdns) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); m.run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
}

func TestMDNS_FindsSimultaneousNodesWithinASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, n, start := &fakeLAN{}, testToken(t).Network("a"), time.Now()
		var nodes []*mdnsNode
		for i := range 10 {
			nodes = append(nodes, startMDNS(t, w, n, i+1, start))
		}
		time.Sleep(time.Second)
		for _, node := range nodes {
			require.Equal(t, 9, node.peerCount())
		}
	})
}

func TestMDNS_RecoversFromInitialPacketLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, n, start := &fakeLAN{dropping: true}, testToken(t).Network("a"), time.Now()
		a, b := startMDNS(t, w, n, 1, start), startMDNS(t, w, n, 2, start)
		time.Sleep(5 * time.Second) // such as spanning tree convergence
		w.mu.Lock()
		w.dropping = false
		w.mu.Unlock()
		time.Sleep(5 * time.Second)
		require.Equal(t, 1, a.peerCount())
		require.Equal(t, 1, b.peerCount())
	})
}

func TestMDNS_BoundsIdleTraffic(t *testing.T) {
	for _, count := range []int{2, 10, 40} {
		t.Run(fmt.Sprint(count, " nodes"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, n, start := &fakeLAN{}, testToken(t).Network("a"), time.Now()
				for i := range count {
					startMDNS(t, w, n, i+1, start)
				}
				time.Sleep(20 * time.Minute) // reach the steady state
				before, _ := w.traffic()
				time.Sleep(time.Hour)
				after, _ := w.traffic()
				perSecond := float64(after-before) / time.Hour.Seconds()
				t.Logf("%d nodes: %.1f bytes/s on the LAN", count, perSecond)
				require.Less(t, perSecond, 50.0)
			})
		})
	}
}

func TestMDNS_RespondsPromptlyWithRateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, n, start := &fakeLAN{}, testToken(t).Network("a"), time.Now()
		startMDNS(t, w, n, 1, start)
		time.Sleep(time.Hour)
		// Query ten seconds after an announcement, long before the next one.
		_, last := w.traffic()
		for announced := last; last.Equal(announced); _, last = w.traffic() {
			time.Sleep(time.Second)
		}
		time.Sleep(10 * time.Second)
		nonMember := w.attach(9)
		before, _ := w.traffic()
		queried := time.Now()
		codec := newMDNSCodec(n)
		require.NoError(t, nonMember.Send(codec.query, nonMember.addr))
		after, _ := w.traffic()
		question := after - before
		time.Sleep(time.Second)
		after, last = w.traffic()
		require.Greater(t, after-before, question)
		require.LessOrEqual(t, last.Sub(queried), 2*mdnsJitter)
		for range 1000 {
			require.NoError(t, nonMember.Send(codec.query, nonMember.addr))
			time.Sleep(10 * time.Millisecond)
			<-nonMember.in
			<-nonMember.from
		}
		after, _ = w.traffic()
		answer := after - before - 1001*question
		require.Less(t, answer, 15*250)
	})
}

func TestMDNS_IsolatesNetworksAndHidesIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, start := &fakeLAN{}, time.Now()
		token := testToken(t)
		nodes := []*mdnsNode{
			startMDNS(t, w, token.Network("a"), 1, start),
			startMDNS(t, w, token.Network("b"), 2, start),
			startMDNS(t, w, testToken(t).Network("a"), 3, start),
		}
		nonMember := w.attach(9)
		time.Sleep(time.Minute)
		for _, node := range nodes {
			require.Zero(t, node.peerCount())
			for len(nonMember.in) > 0 {
				require.NotContains(t, string(<-nonMember.in), string(node.id))
				<-nonMember.from
			}
		}
	})
}

func TestMDNS_DetectsDuplicateIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, n, start := &fakeLAN{}, testToken(t).Network("a"), time.Now()
		duplicates := []*mdnsNode{startMDNSAs(t, w, n, 1, 7, start), startMDNSAs(t, w, n, 2, 7, start)}
		alone := startMDNS(t, w, n, 3, start)
		time.Sleep(time.Second)
		for _, onDuplicate := range duplicates {
			onDuplicate.mu.Lock()
			require.NotZero(t, onDuplicate.conflicts)
			onDuplicate.mu.Unlock()
		}
		alone.mu.Lock()
		defer alone.mu.Unlock()
		require.Zero(t, alone.conflicts)
	})
}

func TestMDNS_LimitsPeersPerAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, n, start := &fakeLAN{}, testToken(t).Network("a"), time.Now()
		node := startMDNS(t, w, n, 1, start)
		attacker, codec := w.attach(9), newMDNSCodec(n)
		for i := range 10 * maxMDNSPeersPerIP {
			packet, err := codec.encode(announcement{id: identitytest.PeerID(t, 100+i), port: 9999})
			require.NoError(t, err)
			require.NoError(t, attacker.Send(packet, attacker.addr))
		}
		time.Sleep(time.Second)
		require.Equal(t, maxMDNSPeersPerIP, node.peerCount())
		startMDNS(t, w, n, 2, start)
		time.Sleep(time.Second)
		require.Equal(t, maxMDNSPeersPerIP+1, node.peerCount())
	})
}

func TestMDNSCodec_RejectsForgedAnnouncement(t *testing.T) {
	token := testToken(t)
	ours, others := newMDNSCodec(token.Network("a")), newMDNSCodec(token.Network("b"))
	others.name = ours.name // an attacker has observed the name
	forged, err := others.encode(announcement{id: identitytest.PeerID(t, 1), port: 7946})
	require.NoError(t, err)
	_, _, err = ours.decode(forged)
	require.ErrorIs(t, err, multicast.ErrUnrelated)

	sent := announcement{id: identitytest.PeerID(t, 1), port: 7946, rank: RankHub, crowded: true}
	packet, err := ours.encode(sent)
	require.NoError(t, err)
	require.Less(t, len(packet), 200)
	isQuery, a, err := ours.decode(packet)
	require.NoError(t, err)
	require.False(t, isQuery)
	require.Equal(t, sent, a)
	isQuery, _, err = ours.decode(ours.query)
	require.NoError(t, err)
	require.True(t, isQuery)
}

// Parsing a crafted 1.5 KB packet would take a millisecond and 190 KB, once for each of the site's tokens.
func TestMDNSCodec_SkipsPacketsWithManyRecords(t *testing.T) {
	codec := newMDNSCodec(testToken(t).Network("a"))
	m := dns.Msg{MsgHdr: dns.MsgHdr{Response: true}, Compress: true}
	name := strings.Repeat(strings.Repeat("x", 60)+".", 4)
	for range 100 {
		m.Answer = append(m.Answer, &dns.PTR{
			Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypePTR, Class: dns.ClassINET}, Ptr: name,
		})
	}
	packet, err := m.Pack()
	require.NoError(t, err)
	packet = packet[:min(len(packet), multicast.MaxPacket)]
	require.LessOrEqual(t, testing.AllocsPerRun(10, func() { _, _, err = codec.decode(packet) }), 1.0)
	require.ErrorIs(t, err, multicast.ErrUnrelated)
}

func FuzzMDNSRead(f *testing.F) {
	token, err := token.Parse("muster1-aeaacaqdaqcqmbyibefawdanbyhraeiscmkbkfqxdamrugy4dupb6aaajxmfunq")
	require.NoError(f, err)
	codec := newMDNSCodec(token.Network("a"))
	packet, err := codec.encode(announcement{id: identitytest.PeerID(f, 1), port: 7946})
	require.NoError(f, err)
	f.Add(packet)
	f.Add(codec.query)
	f.Fuzz(func(t *testing.T, packet []byte) {
		isQuery, a, err := codec.decode(packet)
		if err == nil && !isQuery {
			require.NoError(t, a.id.Validate())
			require.NotZero(t, a.port)
		}
	})
}

// A member that missed a rotation queries the old name.
func TestMDNS_RespondsToPreviousToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, current := testToken(t).Network("a"), testToken(t).Network("a")
		w, start := &fakeLAN{}, time.Now()
		var previousNetworks []bool
		ours := newMDNS(w.attach(1), token.Networks{Current: old}, identitytest.PeerID(t, 1),
			func(_ peerHint, previous bool) { previousNetworks = append(previousNetworks, previous) },
			func(netip.Addr, uint16) {}, discardLog)
		runMDNS(t, ours)
		synctest.Wait()
		ours.setNetworks(token.Networks{Epoch: 1, Current: current, Previous: []token.Network{old}})
		time.Sleep(time.Minute)
		away := startMDNS(t, w, old, 2, start)
		fresh := startMDNS(t, w, current, 3, start)
		time.Sleep(2 * time.Second)
		synctest.Wait()
		require.Equal(t, 1, away.peerCount(), "only peers with the new token are discovered")
		require.Equal(t, 1, fresh.peerCount())
		require.Contains(t, previousNetworks, true)
		require.Contains(t, previousNetworks, false)
	})
}
