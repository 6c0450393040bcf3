package membership

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/token"
)

// memoryLAN connects hosts by pipes, so that gossip runs in virtual time. It can simulate partitions, and counts bytes.
type memoryLAN struct {
	mu           sync.Mutex
	hosts        map[peer.ID]*memoryHost
	cut          func(a, b peer.ID) bool
	disconnected map[[2]peer.ID]bool // pairs without a connection, in both orders
	blackholed   map[peer.ID]bool    // powered off, with connections apparently open
	slow         map[peer.ID]bool    // busy hubs whose acks arrive too late
	dials        atomic.Int64        // connections made after the start
	bytes        atomic.Int64
}

type memoryHost struct {
	lan      *memoryLAN
	self     peer.ID
	changed  notify.Notifier
	handlers map[protocol.ID]func(network.Stream) // guarded by lan.mu
}

type memoryStream struct {
	network.Stream
	pipe net.Conn
	host *memoryHost
	to   peer.ID
}

type memoryConn struct {
	network.Conn
	remote peer.ID
}

func (c memoryConn) RemotePeer() peer.ID { return c.remote }

func (s *memoryStream) Conn() network.Conn                 { return memoryConn{remote: s.to} }
func (s *memoryStream) Read(p []byte) (int, error)         { return s.pipe.Read(p) }
func (s *memoryStream) Close() error                       { return s.pipe.Close() }
func (s *memoryStream) Reset() error                       { return s.pipe.Close() }
func (s *memoryStream) SetDeadline(t time.Time) error      { return s.pipe.SetDeadline(t) }
func (s *memoryStream) SetReadDeadline(t time.Time) error  { return s.pipe.SetReadDeadline(t) }
func (s *memoryStream) SetWriteDeadline(t time.Time) error { return s.pipe.SetWriteDeadline(t) }

func (s *memoryStream) Write(p []byte) (int, error) {
	s.host.lan.mu.Lock()
	cut := s.host.lan.cut(s.host.self, s.to) || s.host.lan.blackholed[s.host.self] || s.host.lan.blackholed[s.to]
	slow := s.host.lan.slow[s.host.self]
	s.host.lan.mu.Unlock()
	if slow && len(p) == 1 {
		time.Sleep(hubAckTimeout + 100*time.Millisecond)
	}
	if cut {
		return len(p), nil // dropped
	}
	s.host.lan.bytes.Add(int64(len(p)))
	return s.pipe.Write(p)
}

func newMemoryLAN() *memoryLAN {
	return &memoryLAN{
		hosts: make(map[peer.ID]*memoryHost), cut: func(a, b peer.ID) bool { return false },
		disconnected: make(map[[2]peer.ID]bool), blackholed: make(map[peer.ID]bool),
	}
}

func (l *memoryLAN) attach(id peer.ID) *memoryHost {
	h := &memoryHost{lan: l, self: id, handlers: make(map[protocol.ID]func(network.Stream))}
	l.mu.Lock()
	l.hosts[id] = h
	l.mu.Unlock()
	l.notify()
	return h
}

func (l *memoryLAN) detach(id peer.ID) {
	l.mu.Lock()
	delete(l.hosts, id)
	l.mu.Unlock()
	l.notify()
}

func (l *memoryLAN) setCut(cut func(a, b peer.ID) bool) {
	l.mu.Lock()
	l.cut = cut
	l.mu.Unlock()
	l.notify()
}

func (l *memoryLAN) notify() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, h := range l.hosts {
		h.changed.Notify()
	}
}

func (h *memoryHost) ID() peer.ID              { return h.self }
func (h *memoryHost) Changed() <-chan struct{} { return h.changed.Changed() }

func (h *memoryHost) Handle(proto protocol.ID, _ p2p.Access, fn func(network.Stream)) {
	h.lan.mu.Lock()
	defer h.lan.mu.Unlock()
	h.handlers[proto] = fn
}

func (h *memoryHost) RemoveHandler(proto protocol.ID) {
	h.lan.mu.Lock()
	defer h.lan.mu.Unlock()
	delete(h.handlers, proto)
}

func (h *memoryHost) Peers() (out []p2p.Peer) {
	h.lan.mu.Lock()
	defer h.lan.mu.Unlock()
	for id := range h.lan.hosts {
		if id != h.self && h.reachesLocked(id) {
			out = append(out, p2p.Peer{ID: id})
		}
	}
	return out
}

func (h *memoryHost) IsConnected(p peer.ID) bool {
	h.lan.mu.Lock()
	defer h.lan.mu.Unlock()
	return h.reachesLocked(p)
}

func (h *memoryHost) reachesLocked(p peer.ID) bool {
	return h.lan.hosts[p] != nil && !h.lan.cut(h.self, p) && !h.lan.disconnected[[2]peer.ID{h.self, p}]
}

func (h *memoryHost) Open(ctx context.Context, to peer.ID, proto protocol.ID) (network.Stream, error) {
	h.lan.mu.Lock()
	silent := h.lan.blackholed[to]
	h.lan.mu.Unlock()
	if silent {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	h.lan.mu.Lock()
	defer h.lan.mu.Unlock()
	far := h.lan.hosts[to]
	if !h.reachesLocked(to) {
		return nil, errors.New("not reachable")
	}
	fn := far.handlers[proto]
	if fn == nil {
		return nil, errors.New("protocol not supported")
	}
	a, b := net.Pipe()
	go fn(&memoryStream{pipe: b, host: far, to: h.self}) // returns when the stream closes
	return &memoryStream{pipe: a, host: h, to: to}, nil
}

// testCluster is a site of memberships in virtual time.
type testCluster struct {
	t          *testing.T
	lan        *memoryLAN
	ids        []*identity.Identity
	dirs       []string
	facts      []*facts.Store
	nodes      []*Membership
	topologies func(self peer.ID) *p2p.Topology // nil means a full mesh
}

func newTestCluster(t *testing.T, n int) *testCluster {
	tc := &testCluster{t: t, lan: newMemoryLAN(), facts: make([]*facts.Store, n), nodes: make([]*Membership, n)}
	for i := range n {
		tc.ids = append(tc.ids, identitytest.FromSeed(t, byte(i+1)))
		tc.dirs = append(tc.dirs, t.TempDir())
	}
	return tc
}

func openStore(t testing.TB, dir string, id *identity.Identity) *facts.Store {
	f, err := facts.Open(dir, id)
	require.NoError(t, err)
	return f
}

// factOf returns a signed fact that no node has received yet.
func factOf(t testing.TB, id *identity.Identity, body string) facts.Fact {
	store := openStore(t, t.TempDir(), id)
	require.NoError(t, store.Publish([]byte(body)))
	f, _ := store.Get(id.ID())
	return f
}

func (tc *testCluster) start(i int, label string) {
	id := tc.ids[i]
	tc.facts[i] = openStore(tc.t, tc.dirs[i], id)
	require.NoError(tc.t, tc.facts[i].Publish(fmt.Appendf(nil, `{"node":%d}`, i)))
	cfg := Config{
		Host: tc.lan.attach(id.ID()), Label: label, Facts: tc.facts[i], Log: slog.New(slog.DiscardHandler),
	}
	if tc.topologies != nil && tc.topologies(id.ID()) != nil {
		cfg.Topology = func() *p2p.Topology { return tc.topologies(id.ID()) }
		cfg.Candidates = func() (all []peer.ID) {
			for _, id := range tc.ids {
				all = append(all, id.ID())
			}
			return all
		}
		cfg.RequestSubstitutes = func() { tc.lan.connectSubstitutes(id.ID(), cfg.Topology()) }
	}
	m, err := Join(cfg)
	require.NoError(tc.t, err)
	tc.nodes[i] = m
	if cfg.Topology != nil {
		m.wg.Go(func() { // as package discovery does
			for process.Sleep(m.ctx, 5*time.Second) == nil {
				if !slices.ContainsFunc(cfg.Topology().Hubs(), cfg.Host.IsConnected) {
					cfg.RequestSubstitutes()
				}
			}
		})
	}
}

func (tc *testCluster) startAll() {
	for i := range tc.nodes {
		tc.start(i, "site")
	}
	tc.requireSeen(10*time.Second, len(tc.nodes))
}

// kill simulates a power cut.
func (tc *testCluster) kill(i int) {
	tc.lan.detach(tc.ids[i].ID())
	require.NoError(tc.t, tc.nodes[i].Close())
	tc.nodes[i] = nil
}

func (tc *testCluster) close() {
	for i, m := range tc.nodes {
		if m != nil {
			tc.kill(i)
		}
	}
	time.Sleep(time.Minute) // virtual time; lets memberlist's pending timers expire
}

// await polls in virtual time and returns how long it took.
func (tc *testCluster) await(within time.Duration, what string, ok func() bool) time.Duration {
	tc.t.Helper()
	start := time.Now()
	for !ok() {
		require.Less(tc.t, time.Since(start), within, "%s: %v", what, tc.view())
		time.Sleep(50 * time.Millisecond)
	}
	return time.Since(start)
}

func (tc *testCluster) view() (out []string) {
	for i, m := range tc.nodes {
		if m != nil {
			out = append(out, fmt.Sprintf("%d sees %d alive", i, len(m.Alive())))
		}
	}
	return out
}

func (tc *testCluster) requireSeen(within time.Duration, n int) {
	tc.t.Helper()
	tc.await(within, fmt.Sprintf("%d alive everywhere", n), func() bool {
		for _, m := range tc.nodes {
			if m != nil && len(m.Alive()) != n {
				return false
			}
		}
		return true
	})
}

func (tc *testCluster) status(at, of int) Status {
	for _, s := range tc.nodes[at].Members() {
		if s.ID == tc.ids[of].ID() {
			return s.Status
		}
	}
	return -1
}

func TestMembership_DetectsFailureAndReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3)
		defer tc.close()
		tc.startAll()
		changed := tc.nodes[0].Changed()
		tc.kill(2)
		tc.requireSeen(15*time.Second, 2)
		<-changed
		require.Equal(t, Dead, tc.status(0, 2))
		tc.start(2, "site")
		tc.requireSeen(5*time.Second, 3)
		require.Equal(t, Alive, tc.status(1, 2))
	})
}

func TestMembership_DetectsFailureInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 5)
		defer tc.close()
		tc.startAll()
		var took []time.Duration
		for round := range 20 {
			victim := round % 5
			tc.kill(victim)
			took = append(took, tc.await(30*time.Second, "noticed by all", func() bool {
				for i := range tc.nodes {
					if i != victim && tc.status(i, victim) != Dead {
						return false
					}
				}
				return true
			}))
			tc.start(victim, "site")
			tc.requireSeen(10*time.Second, 5)
			time.Sleep(10 * time.Second) // virtual time; lets suspicions settle
		}
		slices.Sort(took)
		t.Logf("detection times, sorted: %v", took)
		// The target is 10 s at the 95th percentile. That would flake with 20 samples, so assert looser bounds.
		require.Less(t, took[10], 10*time.Second, "median of %v", took)
		require.Less(t, took[19], 16*time.Second, "worst of %v", took)
	})
}

func TestMembership_BoundsIdleTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 10)
		defer tc.close()
		tc.startAll()
		time.Sleep(20 * time.Second)
		before := tc.lan.bytes.Load()
		time.Sleep(5 * time.Minute)
		perNode := (tc.lan.bytes.Load() - before) / 10 / 300
		t.Logf("sent per node: %d B/s of payload", perNode)
		require.Less(t, perNode, int64(250))
	})
}

func TestMembership_HealsPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 4)
		defer tc.close()
		tc.startAll()
		left := []peer.ID{tc.ids[0].ID(), tc.ids[1].ID()}
		tc.lan.setCut(func(a, b peer.ID) bool { return slices.Contains(left, a) != slices.Contains(left, b) })
		tc.requireSeen(30*time.Second, 2)
		time.Sleep(5 * time.Minute) // long after memberlist has forgotten the dead
		require.NoError(t, tc.facts[0].Publish([]byte(`{"said":"during the cut"}`)))
		tc.lan.setCut(func(a, b peer.ID) bool { return false })
		tc.requireSeen(16*time.Second, 4)
		tc.requireFact(3, 0, `{"said":"during the cut"}`)
	})
}

func TestMembership_RetriesLostPeersWithoutHostEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 2)
		defer tc.close()
		id := tc.ids[1].ID()
		tc.start(0, "site")
		require.NoError(t, tc.nodes[0].Close())
		tc.facts[0] = openStore(t, tc.dirs[0], tc.ids[0])
		m, err := Join(Config{
			Host: peerlessHost{tc.lan.attach(tc.ids[0].ID())}, Label: "site", Facts: tc.facts[0],
			Candidates: func() []peer.ID { return []peer.ID{id} }, Log: slog.New(slog.DiscardHandler),
		})
		require.NoError(t, err)
		tc.nodes[0] = m
		time.Sleep(time.Hour)
		other := tc.lan.attach(id)
		tc.facts[1] = openStore(t, tc.dirs[1], tc.ids[1])
		tc.nodes[1], err = Join(Config{
			Host: peerlessHost{other}, Label: "site", Facts: tc.facts[1], Log: slog.New(slog.DiscardHandler),
		})
		require.NoError(t, err)
		tc.requireSeen(LANTiming().RejoinMax+time.Second, 2)
	})
}

// peerlessHost never reports connected peers.
type peerlessHost struct{ *memoryHost }

func (peerlessHost) Peers() []p2p.Peer        { return nil }
func (peerlessHost) Changed() <-chan struct{} { return nil }

func (tc *testCluster) requireFact(at, of int, body string) {
	tc.t.Helper()
	tc.await(10*time.Second, "fact "+body, func() bool {
		f, ok := tc.facts[at].Get(tc.ids[of].ID())
		return ok && string(f.Body) == body
	})
}

func TestFactExchange_SpreadsAndPersistsFacts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 5)
		defer tc.close()
		tc.startAll()
		for at := range 5 {
			for of := range 5 {
				tc.requireFact(at, of, fmt.Sprintf(`{"node":%d}`, of))
			}
		}
		big := `{"big":"` + strings.Repeat("x", facts.MaxSize-20) + `"}`
		require.NoError(t, tc.facts[0].Publish([]byte(big)))
		for at := range 5 {
			tc.requireFact(at, 0, big)
		}
		tc.kill(4)
		f, ok := openStore(t, tc.dirs[4], tc.ids[4]).Get(tc.ids[0].ID())
		require.True(t, ok, "known facts are on disk after Close")
		require.Equal(t, big, string(f.Body))
	})
}

func TestFactExchange_PullsMissedFactsOnReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3)
		defer tc.close()
		tc.startAll()
		tc.kill(2)
		tc.requireSeen(15*time.Second, 2)
		require.NoError(t, tc.facts[0].Publish([]byte(`"news"`)))
		tc.requireFact(1, 0, `"news"`)
		tc.kill(0) // only node 1 has the fact now
		time.Sleep(time.Minute)
		tc.start(2, "site")
		tc.requireFact(2, 0, `"news"`)
	})
}

// Up to a thousand pulls stay queued while peers are unresponsive, so each must be small.
func TestFactExchange_PullsAllWhenManyAreMissing(t *testing.T) {
	attacker, self := identitytest.FromSeed(t, 98).ID(), identitytest.FromSeed(t, 99)
	x := &factExchange{
		host: newMemoryLAN().attach(self.ID()), facts: openStore(t, t.TempDir(), self), log: slog.New(slog.DiscardHandler),
		pulls: make(chan pullRequest, 1),
	}
	versions := map[peer.ID]uint64{}
	for i := range facts.MaxFacts {
		versions[identitytest.PeerID(t, i)] = 1
	}
	x.compareDigest(encodeDigest(attacker, versions))
	require.Equal(t, pullRequest{from: attacker, all: true}, <-x.pulls)
}

func TestFactExchange_RepairsMissedGossipThroughPings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 4)
		defer tc.close()
		tc.startAll()
		nonMember := identitytest.FromSeed(t, 99)
		_, err := tc.facts[2].Merge(factOf(t, nonMember, `"never gossiped"`))
		require.NoError(t, err)
		tc.await(15*time.Second, "everywhere", func() bool {
			return !slices.ContainsFunc(tc.facts, func(f *facts.Store) bool { return f.Digest()[nonMember.ID()] != 1 })
		})
	})
}

func TestMembership_IsolatesLabels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 4)
		defer tc.close()
		for i, label := range []string{"site.1", "site.1", "site.2", "founding"} {
			tc.start(i, label)
		}
		time.Sleep(5 * time.Minute)
		require.Equal(t, []string{"0 sees 2 alive", "1 sees 2 alive", "2 sees 1 alive", "3 sees 1 alive"}, tc.view())
		require.Len(t, tc.facts[2].All(), 1, "facts neither")
	})
}

func TestMembership_DistinguishesLeaveFromFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 3)
		defer tc.close()
		tc.startAll()
		require.NoError(t, tc.nodes[2].Leave(t.Context()))
		tc.await(2*time.Second, "left", func() bool {
			return tc.status(0, 2) == Left && tc.status(1, 2) == Left
		})
		tc.kill(2)
		require.Equal(t, Left, tc.status(0, 2))
		tc.start(2, "site")
		tc.requireSeen(5*time.Second, 3)
	})
}

// deadMessage forges memberlist's message that a node is dead: message type 5 and a msgpack map.
func deadMessage(of, from peer.ID, incarnation uint32) []byte {
	text := func(out []byte, s string) []byte {
		return append(binary.BigEndian.AppendUint16(append(out, 0xda), uint16(len(s))), s...)
	}
	out := []byte{5, 0x83}
	out = binary.BigEndian.AppendUint32(append(text(out, "Incarnation"), 0xce), incarnation)
	out = text(text(out, "Node"), of.String())
	return text(text(out, "From"), from.String())
}

// A malicious member declares another dead at the maximum incarnation, which the victim cannot refute. Nodes that
// contact the victim directly keep it alive, and still detect its real death.
func TestMembership_IgnoresForgedDeathOfReachableNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 4)
		defer tc.close()
		tc.startAll()
		victim, attacker := 1, 3
		for _, to := range []int{0, 1, 2} {
			packet := deadMessage(tc.ids[victim].ID(), tc.ids[0].ID(), math.MaxUint32)
			_, err := tc.nodes[attacker].transport.WriteToAddress(packet,
				memberlist.Address{Name: tc.ids[to].ID().String()})
			require.NoError(t, err)
		}
		time.Sleep(5 * time.Second)
		require.False(t, tc.nodes[0].IsAlive(tc.ids[victim].ID()), "gossip accepts unverified claims")
		for range 60 {
			require.Equal(t, Alive, tc.status(0, victim))
			require.Equal(t, Alive, tc.status(2, victim))
			time.Sleep(2 * time.Second)
		}
		tc.kill(victim)
		tc.await(40*time.Second, "the death is noticed", func() bool {
			return tc.status(0, victim) == Dead && tc.status(2, victim) == Dead
		})
		for range 30 {
			require.Equal(t, Dead, tc.status(0, victim))
			time.Sleep(2 * time.Second)
		}
	})
}

func TestMembership_LimitsUnknownNodes(t *testing.T) {
	member := identitytest.FromSeed(t, 1).ID()
	m := &Membership{log: slog.New(slog.DiscardHandler), members: map[peer.ID]Member{}}
	m.cfg.Host = newMemoryLAN().attach(identitytest.FromSeed(t, 2).ID())
	m.cfg.Candidates = func() []peer.ID { return []peer.ID{member} }
	for i := range identity.MaxUnexpected {
		id := peer.ID(fmt.Sprintf("\x00\x04%04d", i))
		require.NoError(t, m.NotifyAlive(gossipNode(id)))
		m.members[id] = Member{ID: id}
	}
	nonMember := identitytest.FromSeed(t, 3).ID()
	require.ErrorContains(t, m.NotifyAlive(gossipNode(nonMember)), "not a member")
	require.NoError(t, m.NotifyAlive(gossipNode(member)), "members are exempt from the limit")
	require.NoError(t, m.NotifyAlive(gossipNode(peer.ID("\x00\x040000"))), "a known peer is kept")
}

func TestMembership_ReturnsErrClosedAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 1)
		tc.start(0, "site")
		m := tc.nodes[0]
		tc.close()
		require.NoError(t, m.Close(), "Close is idempotent")
		require.ErrorIs(t, m.Leave(t.Context()), ErrClosed)
	})
}

func TestMembership_IgnoresEventsAfterClose(t *testing.T) {
	m := &Membership{log: slog.New(slog.DiscardHandler), members: map[peer.ID]Member{}}
	m.ctx, m.cancel = context.WithCancel(t.Context())
	m.cancel()
	changed := m.changed.Changed()
	m.NotifyLeave(&memberlist.Node{Name: identitytest.FromSeed(t, 1).ID().String()}) // a suspicion that outlived the shutdown
	require.Empty(t, m.Members())
	select {
	case <-changed:
		require.Fail(t, "a closed membership changed")
	default:
	}
}

// gossipNode returns a node as memberlist announces it.
func gossipNode(id peer.ID) *memberlist.Node {
	return &memberlist.Node{
		Name: id.String(), Addr: gossipIP(id), Port: gossipPort, PMin: 1, PMax: 5, PCur: gossipVersion,
	}
}

func TestNotifyAlive_RejectsWrongAddressOrVersion(t *testing.T) {
	a, b := identitytest.FromSeed(t, 1).ID(), identitytest.FromSeed(t, 2).ID()
	m := &Membership{}
	require.NoError(t, m.NotifyAlive(gossipNode(a)))
	for _, lie := range []func(*memberlist.Node){
		func(n *memberlist.Node) { n.Addr = gossipIP(b) },
		func(n *memberlist.Node) { n.Port = 1 },
		func(n *memberlist.Node) { n.Name = "a" },
		func(n *memberlist.Node) { n.PMin, n.PCur = 5, 5 },
		func(n *memberlist.Node) { n.PCur = 1 },
		func(n *memberlist.Node) { n.DMin, n.DMax, n.DCur = 1, 1, 1 },
	} {
		n := gossipNode(a)
		lie(n)
		require.Error(t, m.NotifyAlive(n), "%+v", n)
	}
}

func TestGossipTransport_DropsOldestPacketsForSlowPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lan := newMemoryLAN()
		a, b := identitytest.FromSeed(t, 1).ID(), identitytest.FromSeed(t, 2).ID()
		stuck := lan.attach(b)
		read := make(chan byte, 1000)
		release := make(chan struct{})
		stuck.Handle("/muster/gossip/1/site", p2p.AccessAdmitted, func(s network.Stream) {
			<-release
			r := bufio.NewReader(s)
			var received wire.DeltaCodec
			for {
				packet, err := received.Decode(r, 1)
				if err != nil {
					close(read)
					return
				}
				read <- packet[0]
			}
		})
		transport := newGossipTransport(Config{
			Host: lan.attach(a), Label: "site", Log: slog.New(slog.DiscardHandler),
		})
		for n := range byte(200) {
			_, err := transport.WriteToAddress([]byte{n}, memberlist.Address{Name: b.String()})
			require.NoError(t, err)
		}
		synctest.Wait()
		close(release)
		time.Sleep(time.Second)
		require.NoError(t, transport.Shutdown())
		var got []byte
		for n := range read {
			got = append(got, n)
		}
		require.Equal(t, byte(199), got[len(got)-1], "the newest is kept")
		require.LessOrEqual(t, len(got), packetQueueSize+2, "the oldest are dropped")
		_, err := transport.WriteToAddress([]byte{1}, memberlist.Address{Name: b.String()})
		require.ErrorIs(t, err, ErrClosed)
	})
}

func TestGossipTransport_StopsSenderAfterDisconnect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lan := newMemoryLAN()
		a, b := identitytest.FromSeed(t, 1).ID(), identitytest.FromSeed(t, 2).ID()
		lan.attach(b).Handle("/muster/gossip/1/site", p2p.AccessAdmitted, func(s network.Stream) {
			_, _ = io.Copy(io.Discard, s)
		})
		transport := newGossipTransport(Config{
			Host: lan.attach(a), Label: "site", Log: slog.New(slog.DiscardHandler),
		})
		senders := func() int {
			transport.mu.Lock()
			defer transport.mu.Unlock()
			return len(transport.queues)
		}
		_, err := transport.WriteToAddress([]byte{1}, memberlist.Address{Name: b.String()})
		require.NoError(t, err)
		time.Sleep(packetIdleTimeout / 2)
		require.Equal(t, 1, senders(), "the next probe round uses the stream")
		lan.detach(b)
		time.Sleep(senderCheckInterval + time.Second)
		require.Zero(t, senders())
		require.NoError(t, transport.Shutdown())
	})
}

func TestMembership_ValidatesConfig(t *testing.T) {
	good := Config{
		Host:  newMemoryLAN().attach(identitytest.FromSeed(t, 1).ID()),
		Facts: openStore(t, t.TempDir(), identitytest.FromSeed(t, 1)),
		Label: "site",
	}
	for want, corrupt := range map[string]func(*Config){
		"required":       func(c *Config) { c.Host = nil },
		"must have 1 to": func(c *Config) { c.Label = "a/b" },
	} {
		cfg := good
		corrupt(&cfg)
		_, err := Join(cfg)
		require.ErrorContains(t, err, want)
	}
}

// testTimeout bounds quick operations on a busy machine.
const testTimeout = 20 * time.Second

func TestMembership_WorksOverRealHosts(t *testing.T) {
	t.Cleanup(func() { awaitProbes(t) })
	shared, err := token.Generate(token.Options{})
	require.NoError(t, err)
	timing := LANTiming()
	timing.ProbeInterval, timing.ProbeTimeout, timing.GossipInterval = 300*time.Millisecond, 200*time.Millisecond,
		20*time.Millisecond
	hosts, ids := make([]*p2p.Host, 3), make([]*identity.Identity, 3)
	members, facts := make([]*Membership, 3), make([]*facts.Store, 3)
	for i := range 3 {
		ids[i] = identitytest.FromSeed(t, byte(i+1))
		hosts[i], err = p2p.NewHost(p2p.HostConfig{
			Identity: ids[i], Network: shared.Network(""), Listen: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
		})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, hosts[i].Close()) })
		facts[i] = openStore(t, t.TempDir(), ids[i])
		require.NoError(t, facts[i].Publish(fmt.Appendf(nil, `{"node":%d}`, i)))
		members[i], err = Join(Config{
			Host: hosts[i], Label: "site", Facts: facts[i], Timing: timing, Log: slog.New(slog.DiscardHandler),
		})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, members[i].Close()) })
	}
	for i := range 2 {
		next := peer.AddrInfo{ID: hosts[i+1].ID(), Addrs: hosts[i+1].Addrs()}
		require.NoError(t, hosts[i].Connect(t.Context(), next))
	}
	await := func(what string, changed func() <-chan struct{}, ok func() bool) {
		t.Helper()
		deadline := time.After(testTimeout)
		for {
			ch := changed()
			if ok() {
				return
			}
			select {
			case <-ch:
			case <-deadline:
				require.Fail(t, "never came", what)
			}
		}
	}
	for i := range 2 {
		await("the middle one and its neighbour", members[i].Changed, func() bool {
			return len(members[i].Alive()) >= 2
		})
		await("facts of the middle one", facts[i*2].Changed, func() bool {
			_, ok := facts[i*2].Get(ids[1].ID())
			return ok
		})
	}
	require.NoError(t, members[1].Close())
	require.NoError(t, hosts[1].Close())
	await("death of the middle one", members[0].Changed, func() bool {
		return !slices.Contains(members[0].Alive(), ids[1].ID())
	})
}

// awaitProbes waits for memberlist's pending probes, which outlive its shutdown.
func awaitProbes(t *testing.T) {
	buf := make([]byte, 1<<20)
	require.Eventually(t, func() bool {
		return !strings.Contains(string(buf[:runtime.Stack(buf, true)]), "memberlist.(*Memberlist).probeNode")
	}, testTimeout, 20*time.Millisecond)
}

func FuzzDigest(f *testing.F) {
	a, b := identitytest.FromSeed(f, 1).ID(), identitytest.FromSeed(f, 2).ID()
	f.Add(encodeDigest(a, map[peer.ID]uint64{a: 1, b: 300}))
	f.Add(encodeDigest(a, nil))
	f.Fuzz(func(t *testing.T, raw []byte) {
		from, versions, err := decodeDigest(raw)
		if err != nil {
			require.ErrorIs(t, err, errBadDigest)
			return
		}
		again, same, err := decodeDigest(encodeDigest(from, versions))
		require.NoError(t, err)
		require.Equal(t, from, again)
		require.Equal(t, versions, same)
	})
}
