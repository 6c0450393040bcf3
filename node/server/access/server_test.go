package access

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

func newHost(t *testing.T, n token.Network, others identity.MembershipStatus) *p2p.Host {
	id, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:" + t.Name()})
	require.NoError(t, err)
	h, err := p2p.NewHost(p2p.HostConfig{
		Identity: id, Network: n, Listen: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
		MembershipStatus: func(peer.ID) identity.MembershipStatus { return others },
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, h.Close()) })
	return h
}

func TestAccessServer_ServesUserOverMesh(t *testing.T) {
	secret, err := token.Generate(token.Options{})
	require.NoError(t, err)
	node := newHost(t, secret.Network(""), identity.StatusUser)
	laptop := newHost(t, token.Network{}, identity.StatusMember)
	a := newAuthorizer(t)
	a.Users = fakeUsers{roles.NodeID(laptop.ID().String()): testUsers["viola"]}
	server := Serve(node, a, SystemSSH, slog.New(slog.DiscardHandler))
	require.NoError(t, laptop.Connect(t.Context(), peer.AddrInfo{ID: node.ID(), Addrs: node.Addrs()}))
	var dials atomic.Int64
	client := api.NewRemoteClient(func(ctx context.Context) (net.Conn, error) {
		dials.Add(1)
		s, err := laptop.Open(ctx, node.ID(), api.Protocol)
		if err != nil {
			return nil, err
		}
		return p2p.NewStreamConn(s), nil
	}, "site berlin")

	for range 3 {
		me, err := api.Call(t.Context(), client, api.GetMe, nil)
		require.NoError(t, err)
		require.Equal(t, api.Me{Name: "viola", Role: roles.LevelViewer}, me)
	}
	require.EqualValues(t, 1, dials.Load(), "one stream serves many requests")
	_, err = api.Call(t.Context(), client, api.GetToken, nil)
	require.EqualError(t, err, "refused: GET /v1/token requires the role admin; viola has the role viewer")

	// Exceeding the request limit must not leak slots or block shutdown.
	var group sync.WaitGroup
	for range 2 * maxRequestsPerPeer {
		group.Go(func() { _, _ = api.Call(t.Context(), client, api.GetStatus, nil) })
	}
	group.Wait()
	client.Close()
	require.Eventually(t, func() bool { return server.listener.limiter.InUse(laptop.ID()) == 0 }, time.Minute, 5*time.Millisecond)
	require.NoError(t, server.Close())
	_, err = api.Call(t.Context(), client, api.GetMe, nil)
	require.Error(t, err)
}
