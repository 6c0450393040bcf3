package p2p

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/client"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/pb"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/proto"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/util"
	"github.com/stretchr/testify/require"

	"github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"

	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

const testAPI protocol.ID = "/test/api"

// newUserHost returns the host of a user that the given nodes know.
func newUserHost(t *testing.T, nodes ...*testHost) *testHost {
	o := newTestHost(t, token.Network{})
	for _, n := range nodes {
		n.ledger.set(o.ID(), identity.StatusUser)
		o.ledger.set(n.ID(), identity.StatusMember)
		n.Handle(testAPI, AccessUser, echo)
	}
	return o
}

func echo(s network.Stream) {
	_, _ = io.Copy(s, s)
	_ = s.Close()
}

// canEcho reports whether a peer echoes data on a protocol.
func (h *testHost) canEcho(t *testing.T, p peer.ID, proto protocol.ID) bool {
	s, err := h.Open(testContext(t), p, proto)
	if err != nil {
		return false
	}
	defer func() { _ = s.Reset() }()
	if err = s.SetDeadline(time.Now().Add(testTimeout)); err == nil {
		_, err = s.Write([]byte("x"))
	}
	if err == nil {
		_, err = io.ReadFull(s, make([]byte, 1))
	}
	return err == nil
}

func TestUserHost_OpensOnlyUserProtocols(t *testing.T) {
	for _, transport := range []string{"quic-v1", "tcp"} {
		t.Run(transport, func(t *testing.T) {
			n := testToken(t).Network("a")
			m, joiner := newTestHost(t, n), newTestHost(t, n)
			for proto, need := range map[protocol.ID]Access{
				"/test/met": AccessBootstrap, "/test/admitted": AccessAdmitted, "/test/member": AccessMember,
			} {
				m.Handle(proto, need, echo)
			}
			o := newUserHost(t, m)
			require.Empty(t, o.Addrs(), "a user does not listen")
			require.NoError(t, o.Connect(testContext(t), m.infoFor(transport)))
			require.True(t, o.canEcho(t, m.ID(), testAPI))

			for _, proto := range m.inner.Mux().Protocols() {
				// libp2p's identify and relay protocols are open on every connection; relayACL guards the latter.
				libp2p := strings.HasPrefix(string(proto), "/ipfs/id/") || strings.HasPrefix(string(proto), "/libp2p/circuit/")
				if proto != testAPI && !libp2p {
					require.False(t, o.canEcho(t, m.ID(), proto), proto)
				}
			}
			_, err := client.Reserve(testContext(t), o.inner, peer.AddrInfo{ID: m.ID()})
			require.Error(t, err, "a user cannot be dialled")
			require.Empty(t, m.Peers(), "a user is not a node")
			require.True(t, o.hasPeer(m.ID()))

			require.NoError(t, joiner.Connect(testContext(t), m.info()))
			require.True(t, joiner.canEcho(t, m.ID(), "/test/admitted"))
			require.False(t, joiner.canEcho(t, m.ID(), testAPI))
			m.ledger.set(joiner.ID(), identity.StatusMember)
			require.False(t, joiner.canEcho(t, m.ID(), testAPI), "a node is not a user")
		})
	}
}

func TestUserHost_LosesAllAccessWhenRemoved(t *testing.T) {
	m := newTestHost(t, testToken(t).Network("a"))
	m.Handle("/test/admitted", AccessAdmitted, echo)
	o := newUserHost(t, m)
	require.NoError(t, o.Connect(testContext(t), m.info()))
	require.True(t, o.canEcho(t, m.ID(), testAPI))
	require.Empty(t, m.RevokedUsers())

	m.ledger.set(o.ID(), identity.StatusUnknown)
	require.False(t, o.canEcho(t, m.ID(), testAPI))
	require.False(t, o.canEcho(t, m.ID(), "/test/admitted"), "it never proved the token")
	require.Equal(t, []peer.ID{o.ID()}, m.RevokedUsers())
	m.Disconnect(o.ID())
	o.eventually(t, "the connection to close", func() bool { return !o.hasPeer(m.ID()) })
	require.ErrorIs(t, o.Connect(testContext(t), m.info()), ErrClosedByPeer)
	require.Empty(t, m.RevokedUsers())
}

func TestUserHost_SurvivesTokenRotation(t *testing.T) {
	m := newTestHost(t, testToken(t).Network("a"))
	o := newUserHost(t, m)
	require.NoError(t, o.Connect(testContext(t), m.info()))
	require.NoError(t, m.SetNetworks(token.Networks{Epoch: 1, Current: testToken(t).Network("a")}))
	m.SetInfo(PeerInfo{Site: "berlin"}) // not pushed to users
	require.True(t, o.canEcho(t, m.ID(), testAPI))
	seen, _ := o.peer(m.ID())
	require.Empty(t, seen.Info.Site)
}

func TestUserHost_ReachesMemberThroughRelay(t *testing.T) {
	n := testToken(t).Network("a")
	r, b, joiner := newTestHost(t, n), newTestHost(t, n), newTestHost(t, n)
	r.ledger.set(b.ID(), identity.StatusMember)
	for _, h := range []*testHost{b, joiner} {
		require.NoError(t, h.Connect(testContext(t), r.info()))
		_, err := client.Reserve(testContext(t), h.inner, peer.AddrInfo{ID: r.ID()})
		require.NoError(t, err)
	}
	o := newUserHost(t, r, b, joiner)
	relayed := func(to *testHost) peer.AddrInfo {
		info := peer.AddrInfo{ID: to.ID()}
		for _, addr := range r.Addrs() {
			info.Addrs = append(info.Addrs, addr.Encapsulate(address.CircuitVia(r.ID())))
		}
		return info
	}
	require.NoError(t, o.Connect(testContext(t), relayed(b)))
	require.True(t, o.Paths().IsRelayed(b.ID()))
	require.True(t, o.canEcho(t, b.ID(), testAPI))
	require.Error(t, o.Connect(testContext(t), relayed(joiner)), "the target is not a member")

	require.False(t, relayACL{r.Host}.AllowConnect(b.ID(), nil, o.ID()), "a user cannot be dialled")
}

func TestUserHost_CannotActAsRelay(t *testing.T) {
	m := newTestHost(t, testToken(t).Network("a"))
	o := newUserHost(t, m)
	require.NoError(t, o.Connect(testContext(t), m.info()))
	s, err := o.inner.NewStream(testContext(t), m.ID(), proto.ProtoIDv2Stop)
	require.NoError(t, err)
	defer func() { _ = s.Reset() }()
	require.NoError(t, s.SetDeadline(time.Now().Add(testTimeout)))
	_ = util.NewDelimitedWriter(s).WriteMsg(&pb.StopMessage{ // may already fail
		Type: pb.StopMessage_CONNECT.Enum(), Peer: util.PeerInfoToPeerV2(peer.AddrInfo{ID: testIdentity(t).ID()}),
	})
	var msg pb.StopMessage
	require.ErrorIs(t, util.NewDelimitedReader(s, 1<<10).ReadMsg(&msg), network.ErrReset)
}

func TestUserHost_ReportsRefusalAlthoughAnotherAddressHangs(t *testing.T) {
	m := newTestHost(t, testToken(t).Network("a"))
	o := newUserHost(t, m)
	m.ledger.set(o.ID(), identity.StatusUnknown)
	silent, err := manet.Listen(multiaddr.StringCast("/ip4/127.0.0.1/tcp/0"))
	require.NoError(t, err)
	defer silent.Close()
	info := m.info()
	info.Addrs = append(info.Addrs, silent.Multiaddr())

	progress, end := o.gate.dials.begin(m.ID())
	defer end()
	ctx, giveUp := context.WithCancel(testContext(t))
	defer giveUp()
	result := make(chan error, 1)
	go func() { result <- o.Connect(ctx, info) }()
	require.Eventually(t, progress.refused.Load, time.Minute, time.Millisecond)
	giveUp()
	require.ErrorIs(t, <-result, ErrClosedByPeer)
}
