package access

import (
	"io"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

func TestTunnel_ForwardsToAPIServer(t *testing.T) {
	server, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer server.Close()
	go func() { // echoes the input after EOF
		for {
			conn, err := server.Accept()
			if err != nil {
				return
			}
			data, _ := io.ReadAll(conn)
			_, _ = conn.Write(data)
			_ = conn.Close()
		}
	}()
	secret, err := token.Generate(token.Options{})
	require.NoError(t, err)
	node := newHost(t, secret.Network(""), identity.StatusUser)
	client := newHost(t, token.Network{}, identity.StatusMember)
	tun := newTunnel(localServer(server.Addr().String()), slog.New(slog.DiscardHandler))
	node.Handle(api.KubernetesProtocol, p2p.AccessUser, tun.handleStream)
	require.NoError(t, client.Connect(t.Context(), peer.AddrInfo{ID: node.ID(), Addrs: node.Addrs()}))
	open := func() p2p.HalfCloseConn {
		s, err := client.Open(t.Context(), node.ID(), api.KubernetesProtocol)
		require.NoError(t, err)
		require.NoError(t, s.SetDeadline(time.Now().Add(time.Minute)))
		return p2p.NewStreamConn(s)
	}

	carries := func(connections int) {
		require.Eventually(t, func() bool {
			tun.mu.Lock()
			defer tun.mu.Unlock()
			return len(tun.conns) == connections
		}, time.Minute, 5*time.Millisecond)
	}

	conn := open()
	_, err = conn.Write([]byte("get pods"))
	require.NoError(t, err)
	require.NoError(t, conn.CloseWrite())
	data, err := io.ReadAll(conn)
	require.NoError(t, err)
	require.Equal(t, "get pods", string(data))
	require.NoError(t, conn.Close())
	carries(0)

	// An open connection is reset when a user's role is reduced: it may be a shell that Kubernetes authorized earlier.
	conn = open()
	_, err = conn.Write([]byte("exec"))
	require.NoError(t, err)
	carries(1)
	tun.interrupt()
	_, err = io.ReadAll(conn)
	require.Error(t, err)
	carries(0)

	// An open connection is reset at shutdown.
	conn = open()
	_, err = conn.Write([]byte("logs --follow"))
	require.NoError(t, err)
	carries(1)
	tun.close()
	_, err = io.ReadAll(conn)
	require.Error(t, err)

	// Without an API server, the connection fails.
	require.NoError(t, server.Close())
	tun = newTunnel(localServer(server.Addr().String()), slog.New(slog.DiscardHandler))
	node.Handle(api.KubernetesProtocol, p2p.AccessUser, tun.handleStream)
	conn = open()
	_, _ = conn.Write([]byte("get pods"))
	_, err = io.ReadAll(conn)
	require.Error(t, err)
	tun.close()
}

func TestTunnel_IdleClientDoesNotBlockClose(t *testing.T) {
	server, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer server.Close()
	go func() { // disconnects after the first byte
		if conn, err := server.Accept(); err == nil {
			_, _ = conn.Read(make([]byte, 1))
			_ = conn.Close()
		}
	}()
	secret, err := token.Generate(token.Options{})
	require.NoError(t, err)
	node := newHost(t, secret.Network(""), identity.StatusUser)
	client := newHost(t, token.Network{}, identity.StatusMember)
	tun := newTunnel(localServer(server.Addr().String()), slog.New(slog.DiscardHandler))
	node.Handle(api.KubernetesProtocol, p2p.AccessUser, tun.handleStream)
	require.NoError(t, client.Connect(t.Context(), peer.AddrInfo{ID: node.ID(), Addrs: node.Addrs()}))
	s, err := client.Open(t.Context(), node.ID(), api.KubernetesProtocol)
	require.NoError(t, err)
	_, err = s.Write([]byte("x"))
	require.NoError(t, err)
	_, err = io.ReadAll(s)
	require.NoError(t, err)
	tun.close()
}

func TestAccessServer_ClosesTunnelsAfterRoleDowngrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tun := newTunnel(nil, slog.New(slog.DiscardHandler))
		broken := 0
		tun.conns[nil] = func() { broken++ }
		s := &Server{tunnel: tun, ssh: &tunnel{}}
		// setLevel sets anna's role in the ledger and reconciles for longer than interruptDelay.
		setLevel := func(anna roles.AccessLevel) {
			view := decisions.NewView(1, sitetest.Record(t, roles.UserKey("anna"), 1, roles.User{Level: anna}))
			if anna == "" {
				view = decisions.NewView(2)
			}
			for range 5 {
				_, err := s.Reconcile(t.Context(), &site.Snapshot{View: view})
				require.NoError(t, err)
				time.Sleep(5 * time.Second)
			}
		}
		for _, step := range []struct {
			role   roles.AccessLevel
			broken int
		}{{roles.LevelViewer, 0}, {roles.LevelAdmin, 0}, {roles.LevelOperator, 1}, {roles.LevelOperator, 1}, {"", 2}} {
			setLevel(step.role)
			require.Equal(t, step.broken, broken, "anna is %q", step.role)
		}
		tun.close()
	})
}
