package discovery

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/event"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multiaddr"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/token"
)

func (h *testHost) discover(t testing.TB, cfg Config) *Discovery {
	cfg.Host = h.Host
	d, err := Start(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, d.Close()) })
	return d
}

// hostPort returns the host's address as HOST:PORT.
func (h *testHost) hostPort(t testing.TB) string {
	port, err := h.infoFor("tcp").Addrs[0].ValueForProtocol(multiaddr.P_TCP)
	require.NoError(t, err)
	return "127.0.0.1:" + port
}

func TestDiscovery_AcceptsEveryBootstrapAddressForm(t *testing.T) {
	n := testToken(t).Network("a")
	a := newTestHost(t, n)
	withID := func(transport string) string { return fmt.Sprint(a.infoFor(transport).Addrs[0], "/p2p/", a.ID()) }
	for name, addr := range map[string]string{
		"host and port":    a.hostPort(t),
		"QUIC without ID":  a.infoFor("quic-v1").Addrs[0].String(),
		"TCP without ID":   a.infoFor("tcp").Addrs[0].String(),
		"QUIC with ID":     withID("quic-v1"),
		"TCP with ID":      withID("tcp"),
		"a name":           "localhost:" + a.hostPort(t)[len("127.0.0.1:"):],
		"beside itself":    a.hostPort(t), // the list is the same on every node
		"a dead one first": a.hostPort(t),
	} {
		t.Run(name, func(t *testing.T) {
			b := newTestHost(t, n)
			bootstrap := []string{addr}
			switch name {
			case "beside itself":
				bootstrap = []string{b.hostPort(t), addr}
			case "a dead one first":
				bootstrap = []string{"127.0.0.1:1", addr}
			}
			b.discover(t, Config{Network: n, Bootstrap: bootstrap})
			b.eventually(t, "the bootstrap node", func() bool { return b.hasPeer(a.ID()) })
			require.False(t, b.hasPeer(b.ID()))
		})
	}
}

func TestDiscovery_UsesBootstrapAddressesFromToken(t *testing.T) {
	// The token must contain the address before the host is created, so pick one of the 16 million loopback addresses
	// at random.
	addr := netip.AddrFrom4([4]byte{127, byte(rand.N(256)), byte(rand.N(256)), byte(2 + rand.N(250))})
	token, err := token.Generate(token.Options{Bootstrap: []string{netip.AddrPortFrom(addr, 4847).String()}})
	require.NoError(t, err)
	a := newTestHost(t, token.Network("a"), func(c *p2p.HostConfig) { c.Listen, c.Port = []netip.Addr{addr}, 4847 })
	b := newTestHost(t, token.Network("a"))
	b.discover(t, Config{Network: token.Network("a")})
	b.eventually(t, "the bootstrap node", func() bool { return b.hasPeer(a.ID()) })
}

func TestPeerExchange_FindsAllNodesFromOneBootstrap(t *testing.T) {
	n := testToken(t).Network("a")
	hub := newTestHost(t, n)
	hub.discover(t, Config{Network: n})
	var hosts []*testHost
	for range 3 {
		h := newTestHost(t, n)
		h.discover(t, Config{Network: n, Bootstrap: []string{hub.hostPort(t)}})
		hosts = append(hosts, h)
	}
	for _, h := range hosts {
		h.eventually(t, "everybody", func() bool { return len(h.Peers()) == 3 })
	}
}

func TestPeerExchange_TellsBootstrapPeerOfNewRank(t *testing.T) {
	n := testToken(t).Network("a")
	relay, node := newTestHost(t, n), newTestHost(t, n)
	ranks := make(chan Rank, 16)
	relay.Handle(exchangeProtocol, p2p.AccessBootstrap, func(s network.Stream) {
		var rank [1]byte
		if _, err := io.ReadFull(s, rank[:]); err == nil {
			ranks <- decodeRank(rank[0])
		}
		_ = s.Reset()
	})
	require.NoError(t, node.Connect(testContext(t), relay.info()))
	node.Paths().AddBootstrapPeer(relay.ID())
	log := slog.New(slog.DiscardHandler)
	d := &Discovery{
		host: node.Host, paths: node.Paths(), log: log, identified: noEvents{}, book: openAddressBook("", log),
		members: func() []peer.ID { return []peer.ID{node.ID()} }, topology: func() *p2p.Topology { return nil },
		dialer: newDialer(hostAdapter{node.Host, node.Paths()}, log),
	}
	ctx, cancel := context.WithCancel(testContext(t))
	defer d.wg.Wait()
	defer cancel()
	d.wg.Go(func() { d.maintainBook(ctx) })

	d.dialer.rank = d.rank // RankAuto so far
	d.dialer.step(ctx, time.Now())
	select {
	case rank := <-ranks:
		require.Equal(t, RankMember, rank)
	case <-ctx.Done():
		require.FailNow(t, "the bootstrap peer was not told")
	}
}

// noEvents hides identify events, which also cause exchanges.
type noEvents struct{ event.Subscription }

func (noEvents) Out() <-chan any { return nil }

func TestAddressBook_FindsSiteAfterRestart(t *testing.T) {
	n := testToken(t).Network("a")
	book := filepath.Join(t.TempDir(), "book.json")
	id, other := testIdentity(t), newTestHost(t, n)

	first, err := p2p.NewHost(p2p.HostConfig{
		Identity: id, Network: n, Listen: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
	})
	require.NoError(t, err)
	d, err := Start(Config{
		Host: first, Network: n, BookPath: book, Bootstrap: []string{other.hostPort(t)},
	})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return len(d.book.all()) == 1 }, testTimeout, 10*time.Millisecond)
	require.NoError(t, d.Close())
	require.NoError(t, first.Close())
	info, err := os.Stat(book)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())

	again := newTestHost(t, n, func(c *p2p.HostConfig) { c.Identity = id })
	again.discover(t, Config{Network: n, BookPath: book})
	again.eventually(t, "the site", func() bool { return again.hasPeer(other.ID()) })
}

// Without mDNS, the address books alone must reconnect nodes that have received each other's addresses
// (ipfs-cluster/ipfs-cluster#381).
func TestAddressBook_FindsPeerThatSwappedAddressWithThisNode(t *testing.T) {
	n, path := testToken(t).Network("a"), filepath.Join(t.TempDir(), "addresses.json")
	a, b := newTestHost(t, n), newTestHost(t, n)
	before := openAddressBook(path, discardLog)
	before.put(peer.AddrInfo{ID: b.ID(), Addrs: a.Addrs()})
	require.Empty(t, before.setOwn(b.Addrs()))
	require.Empty(t, before.setOwn(nil), "DHCP has not responded yet")
	require.NoError(t, before.save())

	a.discover(t, Config{Network: n, BookPath: path})
	a.eventually(t, "b", func() bool { return a.hasPeer(b.ID()) })
}

func TestAddressBook_FindsPeerAtAnotherPeersAddress(t *testing.T) {
	n, path := testToken(t).Network("a"), filepath.Join(t.TempDir(), "addresses.json")
	a, b := newTestHost(t, n), newTestHost(t, n)
	before := openAddressBook(path, discardLog)
	before.put(peer.AddrInfo{ID: testIdentity(t).ID(), Addrs: b.Addrs()})
	require.NoError(t, before.save())

	a.discover(t, Config{Network: n, BookPath: path, Members: func() []peer.ID { return []peer.ID{b.ID()} }})
	a.eventually(t, "b", func() bool { return a.hasPeer(b.ID()) })
}

func TestAddressBook_DropsRevokedPeers(t *testing.T) {
	n := testToken(t).Network("a")
	a, b := newTestHost(t, n), newTestHost(t, n)
	d := a.discover(t, Config{Network: n, Bootstrap: []string{b.hostPort(t)}})
	a.eventually(t, "b", func() bool { return a.hasPeer(b.ID()) })
	require.Eventually(t, func() bool { return len(d.book.all()) == 1 }, testTimeout, 10*time.Millisecond)
	a.ledger.set(b.ID(), identity.StatusRevoked)
	require.Eventually(t, func() bool { return len(d.book.all()) == 0 }, bookPruneInterval+testTimeout, 10*time.Millisecond)
}

func TestAddressBook_ExcludesUsers(t *testing.T) {
	n := testToken(t).Network("a")
	a, b, laptop := newTestHost(t, n), newTestHost(t, n), newTestHost(t, token.Network{})
	a.ledger.set(laptop.ID(), identity.StatusUser)
	laptop.ledger.set(a.ID(), identity.StatusMember)
	d := a.discover(t, Config{Network: n})
	require.NoError(t, laptop.Connect(testContext(t), a.info()))
	require.NoError(t, b.Connect(testContext(t), a.info()))
	require.Eventually(t, func() bool { return len(d.book.all()) == 1 }, testTimeout, 10*time.Millisecond)
	require.Equal(t, map[peer.ID][]string{a.ID(): {a.hostPort(t)}, b.ID(): {b.hostPort(t)}}, d.KnownAddrs())
}

func TestDiscovery_RejectsInvalidBootstrapAddress(t *testing.T) {
	h := newTestHost(t, testToken(t).Network("a"))
	for _, bad := range []string{
		"", "host", "host:0", "host:99999", ":7946", "/ip4/1.2.3.4", "/ip4/1.2.3.4/tcp/1/ws", "/unix/x",
		"/ip4/1.2.3.4/udp/1/quic-v1/p2p-circuit", "x y:1",
	} {
		_, err := Start(Config{Host: h.Host, Bootstrap: []string{bad}})
		require.ErrorContains(t, err, fmt.Sprintf("bootstrap address %q", bad))
	}
}

// fakeDialHost is a dialHost that connects to the peers that are up, in virtual time.
type fakeDialHost struct {
	changed notify.Notifier
	tcpOpen atomic.Bool // result of ProbeTCP
	mu      sync.Mutex
	up      map[peer.ID]bool
	conns   map[peer.ID]bool
	dials   map[peer.ID][]time.Time
	at      map[peer.ID][]multiaddr.Multiaddr // of the last dial

	blackholed map[peer.ID]bool // dials time out instead of being refused

	topology atomic.Pointer[p2p.Topology]
}

func (f *fakeDialHost) ID() peer.ID              { return "m" }
func (f *fakeDialHost) Changed() <-chan struct{} { return f.changed.Changed() }

func (f *fakeDialHost) IsConnected(p peer.ID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.conns[p]
}

func (f *fakeDialHost) IsRelayed(peer.ID) bool                                       { return false }
func (f *fakeDialHost) AddBootstrapPeer(peer.ID)                                     {}
func (f *fakeDialHost) RelaysFor(peer.ID, []peer.ID, int, int) []multiaddr.Multiaddr { return nil }

func (f *fakeDialHost) Connect(ctx context.Context, info peer.AddrInfo) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.dials == nil {
		f.dials, f.at = map[peer.ID][]time.Time{}, map[peer.ID][]multiaddr.Multiaddr{}
	}
	f.at[info.ID] = info.Addrs
	f.dials[info.ID] = append(f.dials[info.ID], time.Now())
	if f.blackholed[info.ID] {
		f.mu.Unlock()
		<-ctx.Done()
		f.mu.Lock()
		return ctx.Err()
	}
	if !f.up[info.ID] {
		return errors.New("down")
	}
	f.conns[info.ID] = true
	f.changed.Notify()
	return nil
}

func (f *fakeDialHost) dialled(p peer.ID) []time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]time.Time(nil), f.dials[p]...)
}

func (f *fakeDialHost) ProbeTCP(context.Context, []multiaddr.Multiaddr) bool { return f.tcpOpen.Load() }

func (f *fakeDialHost) Probe(context.Context, multiaddr.Multiaddr) (peer.AddrInfo, error) {
	return peer.AddrInfo{ID: "b"}, nil
}

func (f *fakeDialHost) set(p peer.ID, up, connected bool) {
	f.mu.Lock()
	f.up[p], f.conns[p] = up, connected
	f.mu.Unlock()
	f.changed.Notify()
}

func runDialer(t *testing.T, wanted []peer.AddrInfo, test func(f *fakeDialHost, d *dialer)) {
	runDialerConnectedTo(t, nil, wanted, test)
}

// runDialerConnectedTo is like runDialer, but starts with some peers already connected.
func runDialerConnectedTo(
	t *testing.T, connected []peer.ID, wanted []peer.AddrInfo, test func(f *fakeDialHost, d *dialer),
) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeDialHost{up: map[peer.ID]bool{}, conns: map[peer.ID]bool{}}
		for _, p := range connected {
			f.set(p, true, true)
		}
		d := newDialer(f, slog.New(slog.DiscardHandler))
		d.wanted, d.topology = func() (m, o []peer.AddrInfo) { return wanted, nil }, f.topology.Load
		d.rank = func() Rank {
			if len(wanted) > 0 {
				return RankMember
			}
			return RankAuto
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); d.run(ctx) }()
		test(f, d)
		cancel()
		<-done
	})
}

var testAddrs = []multiaddr.Multiaddr{multiaddr.StringCast("/ip4/192.0.2.1/tcp/1")}

func TestDialer_RetriesWantedPeersIndefinitely(t *testing.T) {
	runDialer(t, []peer.AddrInfo{{ID: "a", Addrs: testAddrs}}, func(f *fakeDialHost, _ *dialer) {
		time.Sleep(tcpProbeThreshold)
		dials := f.dialled("a")
		for i, addr := range dials[1:] {
			wait := addr.Sub(dials[i])
			require.LessOrEqual(t, wait, redialBackoff.Max)
			require.GreaterOrEqual(t, wait, redialBackoff.Delay(i+1)/2)
		}

		time.Sleep(24 * time.Hour)
		later := len(f.dialled("a")) - len(dials)
		require.Less(t, later, 1+int(24*time.Hour/tcpProbeThreshold), "a peer that is offline for months is "+
			"rarely dialled")
		require.Greater(t, later, int(24*time.Hour/tcpProbeThreshold/2), "the peer's router may drop TCP probes")
	})
}

func TestDialer_ReconnectsLongOfflinePeerPromptly(t *testing.T) {
	runDialer(t, []peer.AddrInfo{{ID: "a", Addrs: testAddrs}}, func(f *fakeDialHost, _ *dialer) {
		time.Sleep(24 * time.Hour)
		f.tcpOpen.Store(true)
		f.set("a", true, false)
		time.Sleep(redialBackoff.Max)
		require.True(t, f.IsConnected("a"))
	})
}

func TestDialer_RedialsImmediatelyAfterBackoffReset(t *testing.T) {
	runDialer(t, []peer.AddrInfo{{ID: "a", Addrs: testAddrs}}, func(f *fakeDialHost, d *dialer) {
		time.Sleep(2 * tcpProbeThreshold)
		f.mu.Lock()
		f.up["a"] = true
		f.mu.Unlock()
		d.resetBackoff()
		synctest.Wait()
		require.True(t, f.IsConnected("a"))
	})
}

func TestDialer_RedialsOfflinePeersWhenOneReturns(t *testing.T) {
	runDialer(t, []peer.AddrInfo{
		{ID: "a", Addrs: testAddrs}, {ID: "z", Addrs: testAddrs},
	}, func(f *fakeDialHost, _ *dialer) {
		time.Sleep(24 * time.Hour)
		before := len(f.dialled("z"))
		f.set("a", true, true)
		time.Sleep(redialBackoff.Max)
		require.Greater(t, len(f.dialled("z")), before, "a network change triggers a redial")
	})
}

func TestDialer_RedialsLostPeerWithTiebreak(t *testing.T) {
	runDialerConnectedTo(t, []peer.ID{"a", "z"}, []peer.AddrInfo{
		{ID: "a", Addrs: testAddrs}, {ID: "z", Addrs: testAddrs},
	}, func(f *fakeDialHost, _ *dialer) {
		time.Sleep(time.Hour)
		require.Empty(t, f.dialled("a"))
		require.Empty(t, f.dialled("z"))
		lost := time.Now()
		f.set("z", true, false)
		f.set("a", true, false)
		synctest.Wait()
		require.Len(t, f.dialled("z"), 1, "the peer with the smaller ID dials immediately")
		require.Empty(t, f.dialled("a"), "the peer with the larger ID waits")
		time.Sleep(tiebreakDelay)
		require.Len(t, f.dialled("a"), 1)
		require.LessOrEqual(t, f.dialled("a")[0].Sub(lost), tiebreakDelay)
	})
}

// An attacker with the token can announce any number of nodes at an unresponsive address.
func TestDialer_DialsMembersDuringAnnouncementFlood(t *testing.T) {
	members := []peer.AddrInfo{{ID: "a", Addrs: testAddrs}, {ID: "z", Addrs: testAddrs}}
	runDialerConnectedTo(t, []peer.ID{"a", "z"}, members, func(f *fakeDialHost, d *dialer) {
		synctest.Wait()
		f.mu.Lock()
		f.blackholed = map[peer.ID]bool{}
		for i := range maxTargets {
			f.blackholed[peer.ID(fmt.Sprint("false ", i))] = true
		}
		f.mu.Unlock()
		announce := func(from, to int) {
			for i := range to - from {
				id := peer.ID(fmt.Sprint("false ", from+i))
				d.onDiscovered(peerHint{AddrInfo: peer.AddrInfo{ID: id, Addrs: testAddrs}})
			}
			synctest.Wait()
		}
		announce(0, 20*maxDials)
		f.set("a", false, false) // cable unplugged
		f.set("z", false, false)
		time.Sleep(time.Minute)
		f.mu.Lock()
		f.up["a"], f.up["z"] = true, true
		f.mu.Unlock()
		d.resetBackoff()
		time.Sleep(time.Second)
		require.True(t, f.IsConnected("a"))
		require.True(t, f.IsConnected("z"))

		announce(20*maxDials, maxTargets)
		require.Len(t, d.targets, maxTargets)
		f.mu.Lock()
		f.up["new"] = true
		f.mu.Unlock()
		members = append(members, peer.AddrInfo{ID: "new", Addrs: testAddrs})
		d.wanted = func() (m, o []peer.AddrInfo) { return members, nil }
		d.trigger()
		synctest.Wait()
		require.True(t, f.IsConnected("new"), "a new member bypasses the target limit")
	})
}

// An attacker with the token can announce a member's ID at unresponsive ports.
func TestDialer_KeepsLastAddressDespiteForgedOnes(t *testing.T) {
	runDialerConnectedTo(t, []peer.ID{"a"}, []peer.AddrInfo{{ID: "a", Addrs: testAddrs}},
		func(f *fakeDialHost, d *dialer) {
			f.set("a", false, false)
			for port := range uint16(100) {
				d.onDiscovered(peerHint{AddrInfo: peer.AddrInfo{
					ID: "a", Addrs: []multiaddr.Multiaddr{address.Transports(netip.MustParseAddr("192.0.2.9"), 1000+int(port))[0]},
				}})
			}
			time.Sleep(time.Minute)
			f.mu.Lock()
			defer f.mu.Unlock()
			require.True(t, slices.ContainsFunc(f.at["a"], testAddrs[0].Equal))
			require.LessOrEqual(t, len(f.at["a"]), 1+maxBookAddrs)
		})
}

func TestHostAdapter_DialsOnlyGivenAddresses(t *testing.T) {
	h := newTestHost(t, testToken(t).Network("a"))
	w, away := hostAdapter{h.Host, h.Paths()}, identitytest.PeerID(t, 1)
	for port := range 20 { // closed ports
		require.Error(t, w.Connect(t.Context(), peer.AddrInfo{
			ID: away, Addrs: []multiaddr.Multiaddr{address.Transports(netip.MustParseAddr("127.0.0.1"), 1+port)[1]},
		}))
	}
	require.Len(t, h.Paths().AddrsOf(away), 1)
}

// Every enrolled node is a member, even one that an attacker invented.
func TestDialer_DialsHubsDespiteManyDeadMembers(t *testing.T) {
	masters, members := []peer.ID{"a", "m"}, []peer.ID{"a", "m"}
	wanted := []peer.AddrInfo{{ID: "a", Addrs: testAddrs}}
	for i := range 20 * maxDials {
		id := peer.ID(fmt.Sprint("false ", i))
		members, wanted = append(members, id), append(wanted, peer.AddrInfo{ID: id, Addrs: testAddrs})
	}
	runDialerConnectedTo(t, []peer.ID{"a"}, wanted, func(f *fakeDialHost, d *dialer) {
		f.mu.Lock()
		f.blackholed = map[peer.ID]bool{}
		for _, id := range members[len(masters):] {
			f.blackholed[id] = true
		}
		f.mu.Unlock()
		f.topology.Store(p2p.NewTopology("m", members, masters))
		f.set("a", false, false) // cable unplugged
		time.Sleep(time.Minute)
		f.mu.Lock()
		f.up["a"] = true
		f.mu.Unlock()
		d.resetBackoff()
		time.Sleep(time.Second)
		require.True(t, f.IsConnected("a"))
	})
}

func TestDialer_ExpiresUnreachableDiscoveredPeer(t *testing.T) {
	runDialer(t, nil, func(f *fakeDialHost, d *dialer) {
		d.onDiscovered(peerHint{AddrInfo: peer.AddrInfo{ID: "b", Addrs: testAddrs}})
		time.Sleep(targetTTL + time.Minute)
		synctest.Wait()
		require.NotEmpty(t, f.dialled("b"))
		require.Empty(t, d.targets)
	})
}

func TestDialer_RetriesBootstrapAddress(t *testing.T) {
	runDialer(t, nil, func(f *fakeDialHost, d *dialer) {
		d.addBootstrap(testAddrs[0])
		time.Sleep(time.Minute)
		require.Greater(t, len(f.dialled("b")), 4)
		f.set("b", true, false)
		time.Sleep(redialBackoff.Max)
		require.True(t, f.IsConnected("b"))
		f.set("b", true, false)
		time.Sleep(tiebreakDelay)
		require.True(t, f.IsConnected("b"))
	})
}

func TestAddressBook_IsBounded(t *testing.T) {
	path := filepath.Join(t.TempDir(), "book.json")
	b := openAddressBook(path, nil)
	var many []multiaddr.Multiaddr
	for port := range 3 * maxBookAddrs {
		many = append(many, multiaddr.StringCast(fmt.Sprintf("/ip4/192.0.2.1/tcp/%d", port+1)))
	}
	for i := range maxBookPeers + 10 {
		b.put(peer.AddrInfo{ID: identitytest.PeerID(t, i), Addrs: many})
	}
	require.Len(t, b.all(), maxBookPeers)
	require.Len(t, b.all()[0].Addrs, maxBookAddrs)
	require.Equal(t, identitytest.PeerID(t, maxBookPeers+9), b.all()[0].ID)
	require.NoError(t, b.save())
	require.Equal(t, b.all(), openAddressBook(path, nil).all())
}

func TestAddressBook_StartsEmptyIfCorrupt(t *testing.T) {
	path := filepath.Join(t.TempDir(), "book.json")
	require.NoError(t, os.WriteFile(path, []byte(`{"version":1,"peers":[{"ID":"x"}]}`), 0o600))
	var log bytes.Buffer
	b := openAddressBook(path, slog.New(slog.NewTextHandler(&log, nil)))
	require.Empty(t, b.all())
	require.Contains(t, log.String(), "discarding unreadable address book")
	b.put(peer.AddrInfo{ID: identitytest.PeerID(t, 1), Addrs: testAddrs})
	require.NoError(t, b.save())
	require.Len(t, openAddressBook(path, nil).all(), 1)
}

func FuzzAddressBook(f *testing.F) {
	raw, err := json.Marshal(bookFile{Version: addressBookVersion, Peers: []peer.AddrInfo{{ID: identitytest.PeerID(f, 1), Addrs: testAddrs}}})
	require.NoError(f, err)
	f.Add(raw)
	f.Fuzz(func(t *testing.T, raw []byte) {
		b := openAddressBook("", nil)
		if b.decode(raw) != nil {
			return
		}
		again, err := json.Marshal(bookFile{Version: addressBookVersion, Peers: b.all()})
		require.NoError(t, err)
		reconnected := openAddressBook("", nil)
		require.NoError(t, reconnected.decode(again))
		require.Equal(t, b.all(), reconnected.all())
	})
}

func FuzzDecodeExchange(f *testing.F) {
	f.Add(encodeExchange([]peerHint{
		{AddrInfo: peer.AddrInfo{ID: identitytest.PeerID(f, 1), Addrs: testAddrs}, rank: RankHub},
		{AddrInfo: peer.AddrInfo{ID: identitytest.PeerID(f, 2)}},
	}))
	f.Fuzz(func(t *testing.T, raw []byte) {
		infos, err := decodeExchange(raw)
		if err != nil {
			return
		}
		again, err := decodeExchange(encodeExchange(infos))
		require.NoError(t, err)
		require.Equal(t, infos, again)
	})
}

func TestNormalizeAddrs_DropsContainerAddressesFirst(t *testing.T) {
	var all []multiaddr.Multiaddr
	for _, ip := range []string{"10.42.3.0", "10.42.3.1", "10.43.0.1", "172.17.0.1", "172.18.0.1", "192.168.7.20"} {
		for _, addr := range address.Transports(netip.MustParseAddr(ip), 4847) {
			all = append(all, addr)
		}
	}
	kept := normalizeAddrs(all)
	require.Len(t, kept, maxBookAddrs)
	require.Equal(t, "/ip4/192.168.7.20/tcp/4847", kept[0].String())
	require.Equal(t, "/ip4/192.168.7.20/udp/4847/quic-v1", kept[1].String())
	require.True(t, sameAddrs(kept, normalizeAddrs(kept)))
}

func TestDiscovery_DialsHiddenBootstrapAddress(t *testing.T) {
	n := testToken(t).Network("a")
	a := newTestHost(t, n)
	b := newTestHost(t, n, func(c *p2p.HostConfig) { c.IsHidden = func(_ netip.Addr, named bool) bool { return !named } })
	require.Error(t, b.Connect(testContext(t), a.info()))
	b.discover(t, Config{Network: n, Bootstrap: []string{a.hostPort(t)}})
	b.eventually(t, "a", func() bool { return b.hasPeer(a.ID()) })
}

// Two branch offices can reach headquarters but not each other, because of routing or a firewall. Neither is behind
// NAT, so neither can detect that it is unreachable.
func TestDiscovery_RelaysBetweenUnroutableNodes(t *testing.T) {
	n := testToken(t).Network("a")
	hub := newTestHost(t, n)
	hub.discover(t, Config{Network: n})
	branch := func(own, other string) *testHost {
		h := newTestHost(t, n, func(c *p2p.HostConfig) {
			c.Listen = []netip.Addr{netip.MustParseAddr(own)}
			c.IsHidden = func(a netip.Addr, _ bool) bool { return a == netip.MustParseAddr(other) }
		})
		h.discover(t, Config{Network: n, Bootstrap: []string{hub.hostPort(t)}})
		return h
	}
	a, b := branch("127.0.0.2", "127.0.0.3"), branch("127.0.0.3", "127.0.0.2")
	a.eventually(t, "b", func() bool { return a.hasPeer(b.ID()) })
	require.True(t, a.Paths().IsRelayed(b.ID()))
}
