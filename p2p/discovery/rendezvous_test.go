package discovery

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p"
	dht "github.com/libp2p/go-libp2p-kad-dht"
	"github.com/libp2p/go-libp2p/core/crypto"
	libp2phost "github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/token"
)

// dhtServers starts a DHT on loopback.
func dhtServers(t *testing.T, count int) (hosts []libp2phost.Host, addrs []string) {
	t.Helper()
	for range count {
		h, err := libp2p.New(libp2p.ListenAddrStrings("/ip4/127.0.0.1/tcp/0"), libp2p.DisableRelay(),
			libp2p.DisableMetrics())
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, h.Close()) })
		kad, err := dht.New(t.Context(), h, dht.Mode(dht.ModeServer), dht.DisableAutoRefresh(), dht.BootstrapPeers())
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, kad.Close()) })
		for _, other := range hosts {
			require.NoError(t, h.Connect(t.Context(), peer.AddrInfo{ID: other.ID(), Addrs: other.Addrs()}))
		}
		hosts = append(hosts, h)
		addrs = append(addrs, h.Addrs()[0].String()+"/p2p/"+h.ID().String())
	}
	return hosts, addrs
}

// testDHT returns a configuration for a DHT on loopback, with a short start delay.
func testDHT(servers []string) *DHTConfig {
	return &DHTConfig{
		Bootstrap: servers, Listen: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, startDelay: 100 * time.Millisecond,
	}
}

func TestRendezvous_FindsNodeThroughDHT(t *testing.T) {
	servers, addrs := dhtServers(t, 3)
	n := testToken(t).Network("a")
	a, b := newTestHost(t, n), newTestHost(t, n)
	nonMember := newTestHost(t, testToken(t).Network("a"))
	a.discover(t, Config{DHT: testDHT(addrs)})
	b.discover(t, Config{DHT: testDHT(addrs)})
	nonMember.discover(t, Config{DHT: testDHT(addrs)})
	require.Eventually(t, func() bool { return a.IsConnected(b.ID()) }, 3*testTimeout, 20*time.Millisecond)
	require.Empty(t, nonMember.Peers())

	// The DHT has seen only the ephemeral hosts.
	for _, s := range servers {
		for _, h := range []*testHost{a, b} {
			require.Empty(t, s.Peerstore().Addrs(h.ID()))
			require.Empty(t, s.Network().ConnsToPeer(h.ID()))
			require.False(t, h.IsConnected(s.ID()))
		}
	}
}

// The ephemeral host accepts connections from any peer.
func TestRendezvous_LimitsInboundStreams(t *testing.T) {
	r := &rendezvous{
		config: *testDHT(nil), host: newTestHost(t, testToken(t).Network("a")).Host, log: slog.New(slog.DiscardHandler),
	}
	require.NoError(t, r.startHost())
	t.Cleanup(r.closeHost)
	nonMember, err := libp2p.New(libp2p.NoListenAddrs, libp2p.ResourceManager(&network.NullResourceManager{}))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, nonMember.Close()) })
	require.NoError(t, nonMember.Connect(t.Context(), peer.AddrInfo{ID: r.dhtHost.ID(), Addrs: r.dhtHost.Addrs()}))
	conn := nonMember.Network().ConnsToPeer(r.dhtHost.ID())[0]
	most := 0
	for range 10 * maxInboundStreams {
		s, err := conn.NewStream(t.Context())
		if err != nil {
			break // the limit was reached
		}
		_, _ = s.Write([]byte{19}) // a length prefix, so the host waits for 19 bytes
		require.NoError(t, r.dhtHost.Network().ResourceManager().ViewSystem(func(s network.ResourceScope) error {
			most = max(most, s.Stat().NumStreamsInbound)
			return nil
		}))
	}
	require.NotZero(t, most)
	require.LessOrEqual(t, most, maxInboundStreams)
}

func TestRendezvous_RetriesUnreachableDHT(t *testing.T) {
	n := testToken(t).Network("a")
	a, b := newTestHost(t, n), newTestHost(t, n)
	key, _, err := crypto.GenerateEd25519Key(rand.Reader)
	require.NoError(t, err)
	id, err := peer.IDFromPrivateKey(key)
	require.NoError(t, err)
	l, err := net.Listen("tcp", "127.0.0.1:0") // reserves the port for the server
	require.NoError(t, err)
	addr := fmt.Sprintf("/ip4/127.0.0.1/tcp/%d", l.Addr().(*net.TCPAddr).Port)
	a.discover(t, Config{DHT: testDHT([]string{addr + "/p2p/" + id.String()})})
	b.discover(t, Config{DHT: testDHT([]string{addr + "/p2p/" + id.String()})})
	time.Sleep(time.Second)
	require.NoError(t, l.Close())
	require.Empty(t, a.Peers())
	h, err := libp2p.New(libp2p.Identity(key), libp2p.ListenAddrStrings(addr), libp2p.DisableRelay(),
		libp2p.DisableMetrics())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, h.Close()) })
	kad, err := dht.New(t.Context(), h, dht.Mode(dht.ModeServer), dht.DisableAutoRefresh(), dht.BootstrapPeers())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, kad.Close()) })
	require.Eventually(t, func() bool { return a.IsConnected(b.ID()) }, 3*testTimeout, 20*time.Millisecond)
}

// Queried one at a time, these unresponsive providers would outlast lookupTimeout.
func TestRendezvous_ToleratesUnresponsiveProviders(t *testing.T) {
	servers, addrs := dhtServers(t, 1)
	n := testToken(t).Network("a")
	name := rendezvousCID(n, time.Now(), 0)
	for range lookupTimeout/recordTimeout + 2 {
		mute, err := libp2p.New(libp2p.ListenAddrStrings("/ip4/127.0.0.1/tcp/0"), libp2p.DisableRelay(),
			libp2p.DisableMetrics())
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, mute.Close()) })
		mute.SetStreamHandler(rendezvousProtocol, func(network.Stream) {})
		kad, err := dht.New(t.Context(), mute, dht.Mode(dht.ModeClient), dht.DisableAutoRefresh(), dht.BootstrapPeers())
		require.NoError(t, err)
		require.NoError(t, mute.Connect(t.Context(), peer.AddrInfo{ID: servers[0].ID(), Addrs: servers[0].Addrs()}))
		require.Eventually(t, func() bool { return kad.RoutingTable().Size() > 0 }, testTimeout, time.Millisecond)
		require.NoError(t, kad.Provide(t.Context(), name, true))
		require.NoError(t, kad.Close())
	}
	a, b := newTestHost(t, n), newTestHost(t, n)
	a.discover(t, Config{DHT: testDHT(addrs)})
	b.discover(t, Config{DHT: testDHT(addrs)})
	require.Eventually(t, func() bool { return a.IsConnected(b.ID()) }, 3*testTimeout, 20*time.Millisecond)
}

// Nodes with the new token find a member that missed the rotation under its old name.
func TestRendezvous_FindsMemberWithPreviousToken(t *testing.T) {
	_, addrs := dhtServers(t, 1)
	old, current := testToken(t).Network("a"), testToken(t).Network("a")
	away, here := newTestHost(t, old), newTestHost(t, old)
	away.ledger.set(here.ID(), identity.StatusMember)
	here.ledger.set(away.ID(), identity.StatusMember)
	require.NoError(t, here.SetNetworks(token.Networks{Epoch: 1, Current: current, Previous: []token.Network{old}}))
	away.discover(t, Config{DHT: testDHT(addrs)})
	here.discover(t, Config{DHT: testDHT(addrs)})
	require.Eventually(t, func() bool { return here.IsConnected(away.ID()) }, 3*testTimeout, 20*time.Millisecond)
}

func TestRendezvousCID_RotatesAndToleratesClockSkew(t *testing.T) {
	n, other := testToken(t).Network("a"), testToken(t).Network("a")
	now := time.Unix(1e9, 0)
	lastLookup := []cid.Cid{rendezvousCID(n, now, -1), rendezvousCID(n, now, 0), rendezvousCID(n, now, 1)}
	for _, off := range []time.Duration{-rendezvousWindow, 0, rendezvousWindow} {
		require.Contains(t, lastLookup, rendezvousCID(n, now.Add(off), 0))
	}
	require.NotContains(t, lastLookup, rendezvousCID(n, now.Add(2*rendezvousWindow), 0))
	require.NotEqual(t, lastLookup[1], rendezvousCID(other, now, 0))
}

func TestRendezvousRecord_OpensOnlyInOwnNetwork(t *testing.T) {
	n, other := testToken(t).Network("a"), testToken(t).Network("a")
	h := newTestHost(t, n)
	self := peerHint{AddrInfo: h.info(), rank: RankMaster}
	raw := sealRendezvous(n, self)
	got, err := openRendezvous(n, raw)
	require.NoError(t, err)
	require.Equal(t, self.ID, got.ID)
	require.Equal(t, self.rank, got.rank)
	require.ElementsMatch(t, self.Addrs, got.Addrs)
	_, err = openRendezvous(other, raw)
	require.ErrorIs(t, err, errForeignRecord)
	raw[len(raw)-1] ^= 1
	_, err = openRendezvous(n, raw)
	require.ErrorIs(t, err, errForeignRecord)
}

func TestDiscovery_RejectsInvalidDHTServer(t *testing.T) {
	h := newTestHost(t, testToken(t).Network("a"))
	_, err := Start(Config{Host: h.Host, DHT: testDHT([]string{"/ip4/1.2.3.4/tcp/1"})})
	require.ErrorContains(t, err, "/ip4/1.2.3.4/tcp/1")
}

func FuzzDecodeRendezvous(f *testing.F) {
	f.Add(append([]byte{1}, encodeExchange([]peerHint{{AddrInfo: peer.AddrInfo{ID: identitytest.PeerID(f, 1)}}})...))
	f.Add([]byte{1, 0, 0})
	f.Fuzz(func(t *testing.T, raw []byte) {
		if info, err := decodeRendezvous(raw); err == nil {
			require.NoError(t, info.ID.Validate())
		}
	})
}
