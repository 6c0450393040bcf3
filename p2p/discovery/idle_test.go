package discovery

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p"
)

// sparseTopology returns a topology for self with the given hub, in which far is an indirect peer.
func sparseTopology(self, far, hub peer.ID) *p2p.Topology {
	members := []peer.ID{self, self + "1", self + "2", far, far + "1", far + "2"} // the ring
	masters := []peer.ID{hub, "absent 1", "absent 2"}
	return p2p.NewTopology(self, append(members, masters...), masters)
}

func TestIdlePeers_ListsOnlyUnusedIndirectPeers(t *testing.T) {
	n := testToken(t).Network("a")
	far, hub := newTestHost(t, n), newTestHost(t, n)
	self := newTestHost(t, n)
	var neighbours atomic.Pointer[p2p.Topology]
	neighbours.Store(sparseTopology(self.ID(), far.ID(), hub.ID()))
	d := self.discover(t, Config{Network: n, Topology: neighbours.Load})
	const talk = "/test/talk/1"
	hold := func(s network.Stream) { t.Cleanup(func() { _ = s.Reset() }) }
	for _, h := range []*testHost{self, far, hub} {
		h.SetInfo(p2p.PeerInfo{Site: "s"})
		h.Handle(p2p.GossipProtocolPrefix+"s", p2p.AccessAdmitted, hold)
		h.Handle(talk, p2p.AccessAdmitted, hold)
	}
	for _, h := range []*testHost{far, hub} {
		require.NoError(t, self.Connect(testContext(t), h.info()))
	}
	open := func(proto string) network.Stream {
		s, err := self.Open(testContext(t), far.ID(), protocol.ID(proto))
		require.NoError(t, err)
		_, err = s.Write([]byte{1})
		require.NoError(t, err)
		return s
	}
	open(p2p.GossipProtocolPrefix + "s")

	// later returns the peers that would be idle after idleTimeout, starting from a fresh state.
	later := func() []peer.ID {
		since, now := map[peer.ID]time.Time{}, time.Now()
		require.Empty(t, d.idlePeers(since, now), "not idle on the first check")
		return d.idlePeers(since, now.Add(idleTimeout))
	}
	// Peer info, peer exchange and libp2p's own protocols open streams at any time, without a host event, so poll.
	requireUnused := func(what string) {
		require.Eventually(t, func() bool { return slices.Equal(later(), []peer.ID{far.ID()}) },
			testTimeout, time.Millisecond, what)
	}
	requireUnused("all is said")

	talking := open(talk)
	require.Empty(t, later(), "somebody talks")
	require.NoError(t, talking.Reset())
	requireUnused("nobody talks any more")

	before := neighbours.Load()
	neighbours.Store(sparseTopology(self.ID(), far.ID(), "off"))
	require.Empty(t, later(), "no hub is connected")
	neighbours.Store(before)

	far.SetInfo(p2p.PeerInfo{Site: "s", Generation: 1})
	self.eventually(t, "the greeting", func() bool { return len(later()) == 0 })
	far.SetInfo(p2p.PeerInfo{Site: "s"})
	requireUnused("it greets as a member again")

	d.RequestConn(far.ID())
	require.Empty(t, later(), "the connection was requested")
}

func TestDialer_DialsIndirectPeerOnlyOnRequest(t *testing.T) {
	runDialer(t, []peer.AddrInfo{
		{ID: "far", Addrs: testAddrs}, {ID: "near", Addrs: testAddrs},
	}, func(f *fakeDialHost, d *dialer) {
		f.topology.Store(sparseTopology(f.ID(), "far", "hub"))
		f.set("hub", true, true)
		time.Sleep(time.Hour)
		require.NotEmpty(t, f.dialled("near"))
		before := len(f.dialled("far"))
		d.onDiscovered(peerHint{AddrInfo: peer.AddrInfo{ID: "far", Addrs: testAddrs}})
		time.Sleep(time.Hour)
		require.Len(t, f.dialled("far"), before)

		f.set("far", true, false)
		d.requestConn("far", false)
		time.Sleep(time.Millisecond)
		require.True(t, f.IsConnected("far"), "nobody yields")
		require.True(t, d.isRequested("far"))
		time.Sleep(2 * connRequestTTL)
		f.set("far", false, false)
		time.Sleep(time.Hour)
		require.Len(t, f.dialled("far"), before+1, "a closed connection is not redialled without a request")

		d.requestConn("far", false)
		time.Sleep(time.Hour)
		tries := len(f.dialled("far")) - before - 1
		require.Greater(t, tries, 2)
		require.Less(t, tries, 10, "one request causes few dials to a dead peer")
	})
}
