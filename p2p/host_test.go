package p2p

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multiaddr"
	"github.com/quic-go/quic-go"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
)

const testTimeout = 20 * time.Second

// fakeLedger holds membership statuses.
type fakeLedger struct {
	mu       sync.Mutex
	statuses map[peer.ID]identity.MembershipStatus
}

func (s *fakeLedger) get(p peer.ID) identity.MembershipStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.statuses[p]
}

func (s *fakeLedger) set(p peer.ID, status identity.MembershipStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.statuses == nil {
		s.statuses = map[peer.ID]identity.MembershipStatus{}
	}
	s.statuses[p] = status
}

// testHost is a host on loopback.
type testHost struct {
	*Host
	ledger *fakeLedger
}

func testToken(t testing.TB) token.Token {
	token, err := token.Generate(token.Options{})
	require.NoError(t, err)
	return token
}

func testIdentity(t testing.TB) *identity.Identity {
	id, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:" + t.Name()})
	require.NoError(t, err)
	return id
}

func newTestHost(t testing.TB, n token.Network, change ...func(*HostConfig)) *testHost {
	ledger := &fakeLedger{}
	cfg := HostConfig{
		Identity: testIdentity(t), Network: n, MembershipStatus: ledger.get,
		Listen: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
		Log:    slog.New(slog.NewTextHandler(testLog{t}, nil)),
	}
	for _, c := range change {
		c(&cfg)
	}
	h, err := NewHost(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, h.Close()) })
	return &testHost{h, ledger}
}

type testLog struct{ t testing.TB }

func (l testLog) Write(b []byte) (int, error) {
	l.t.Log(strings.TrimSpace(string(b)))
	return len(b), nil
}

func (h *testHost) info() peer.AddrInfo { return peer.AddrInfo{ID: h.ID(), Addrs: h.Addrs()} }

// infoFor returns the host's addresses for one transport.
func (h *testHost) infoFor(transport string) peer.AddrInfo {
	info := peer.AddrInfo{ID: h.ID()}
	for _, addr := range h.Addrs() {
		if strings.Contains(addr.String(), "/"+transport) {
			info.Addrs = append(info.Addrs, addr)
		}
	}
	return info
}

func testContext(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

// eventually rechecks ok only when the host signals a change, so that a missing notification fails the test.
func (h *testHost) eventually(t testing.TB, what string, ok func() bool) {
	deadline := time.After(testTimeout)
	for {
		changed := h.Changed()
		if ok() {
			return
		}
		select {
		case <-changed:
		case <-deadline:
			require.Fail(t, "never came", what)
		}
	}
}

func (h *testHost) peer(p peer.ID) (Peer, bool) {
	for _, have := range h.Peers() {
		if have.ID == p {
			return have, true
		}
	}
	return Peer{}, false
}

func (h *testHost) hasPeer(p peer.ID) bool {
	_, ok := h.peer(p)
	return ok
}

// drainingMain gives the last tests' goroutines time to exit. goleak waits only half a second, which is too short on a
// busy machine.
type drainingMain struct{ *testing.M }

func (m drainingMain) Run() int {
	code := m.M.Run()
	time.Sleep(2 * time.Second)
	return code
}

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(drainingMain{m},
		// Library goroutines that run for the life of the process.
		goleak.IgnoreTopFunction("github.com/ipfs/go-log/v2/writer.(*MirrorWriter).logRoutine"),
		goleak.IgnoreAnyFunction("github.com/libp2p/go-flow-metrics.(*sweeper).run"),
	)
}

func TestHost_ConnectsAndExchangesInfo(t *testing.T) {
	for _, transport := range []string{"quic-v1", "tcp"} {
		t.Run(transport, func(t *testing.T) {
			n := testToken(t).Network("a")
			a := newTestHost(t, n)
			b := newTestHost(t, n)
			b.SetInfo(PeerInfo{Site: "berlin", Generation: 3})
			require.NoError(t, a.Connect(testContext(t), b.infoFor(transport)))

			a.eventually(t, "b", func() bool { return a.hasPeer(b.ID()) })
			seen, _ := a.peer(b.ID())
			require.Equal(t, PeerInfo{"berlin", 3}, seen.Info)
			require.Equal(t, identity.StatusUnknown, seen.Status)
			require.Contains(t, a.inner.Network().ConnsToPeer(b.ID())[0].RemoteMultiaddr().String(), transport)

			b.eventually(t, "a", func() bool { return b.hasPeer(a.ID()) })
			a.SetInfo(PeerInfo{Site: "berlin", Generation: 4})
			b.eventually(t, "a's updated peer info", func() bool {
				seen, _ := b.peer(a.ID())
				return seen.Info == PeerInfo{"berlin", 4}
			})

			b.Disconnect(a.ID())
			a.eventually(t, "b gone", func() bool { return !a.hasPeer(b.ID()) })
			b.eventually(t, "a gone", func() bool { return !b.hasPeer(a.ID()) })
		})
	}
}

func TestHost_ChecksAccessForEachStream(t *testing.T) {
	n := testToken(t).Network("a")
	a, b := newTestHost(t, n), newTestHost(t, n)
	echo := func(s network.Stream) {
		_, err := io.Copy(s, s)
		if err == nil {
			_ = s.Close()
		}
	}
	a.Handle("/test/members", AccessMember, echo)
	a.Handle("/test/all", AccessAdmitted, echo)
	require.NoError(t, b.Connect(testContext(t), a.info()))

	send := func(proto string) error {
		s, err := b.Open(testContext(t), a.ID(), "/test/"+"members")
		if proto == "all" {
			s, err = b.Open(testContext(t), a.ID(), "/test/all")
		}
		if err != nil {
			return err
		}
		if _, err := s.Write([]byte("x")); err != nil {
			return err
		}
		if err := s.CloseWrite(); err != nil {
			return err
		}
		_, err = io.ReadFull(s, make([]byte, 1))
		return err
	}
	require.NoError(t, send("all"))
	require.Error(t, send("members"))
	a.ledger.set(b.ID(), identity.StatusMember)
	require.NoError(t, send("members"))
	a.ledger.set(b.ID(), identity.StatusRevoked)
	require.Error(t, send("members"))
	b.eventually(t, "the revoked peer to disconnect", func() bool { return !b.hasPeer(a.ID()) })
	require.Error(t, b.Connect(testContext(t), a.info()))
	require.ErrorIs(t, a.Connect(testContext(t), b.info()), identity.ErrRevoked)
}

func TestHost_UsesOnePortForBothTransports(t *testing.T) {
	h := newTestHost(t, testToken(t).Network("a"))
	ports := map[string]bool{}
	for _, addr := range h.Addrs() {
		for _, code := range []int{multiaddr.P_TCP, multiaddr.P_UDP} {
			if port, err := addr.ValueForProtocol(code); err == nil {
				ports[port] = true
			}
		}
	}
	require.Len(t, h.Addrs(), 2)
	require.Len(t, ports, 1)
}

func TestHost_FailsIfPortIsInUseOnAnyAddress(t *testing.T) {
	taken, err := net.ListenPacket("udp4", "0.0.0.0:0")
	require.NoError(t, err)
	defer taken.Close()
	_, err = NewHost(HostConfig{
		Identity: testIdentity(t), Network: testToken(t).Network("a"), MembershipStatus: new(fakeLedger).get,
		Port: taken.LocalAddr().(*net.UDPAddr).Port,
	})
	require.ErrorIs(t, err, syscall.EADDRINUSE)
}

func TestHost_NeitherAnnouncesNorDialsHiddenAddresses(t *testing.T) {
	n := testToken(t).Network("a")
	hide := func(c *HostConfig) {
		c.IsHidden = func(a netip.Addr, _ bool) bool { return a == netip.MustParseAddr("127.0.0.1") }
	}
	a, b := newTestHost(t, n), newTestHost(t, n, hide)
	require.Empty(t, b.Addrs())
	require.Error(t, b.Connect(testContext(t), a.info()))
}

func TestHost_MergesSimultaneousConnections(t *testing.T) {
	n := testToken(t).Network("a")
	a, b := newTestHost(t, n), newTestHost(t, n)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() { _ = a.Connect(testContext(t), b.info()) })
		wg.Go(func() { _ = b.Connect(testContext(t), a.info()) })
	}
	wg.Wait()
	require.Eventually(t, func() bool {
		return len(a.inner.Network().ConnsToPeer(b.ID())) == 1 && len(b.inner.Network().ConnsToPeer(a.ID())) == 1
	}, mergeTimeout+testTimeout, 50*time.Millisecond)
	require.True(t, a.hasPeer(b.ID()))
	require.True(t, b.hasPeer(a.ID()))
}

func TestHost_DetectsConnectionWithOwnIdentity(t *testing.T) {
	n, id := testToken(t).Network("a"), testIdentity(t)
	ours := newTestHost(t, n, func(c *HostConfig) { c.Identity = id })
	require.NoError(t, ours.Refusals().IdentityConflict())
	conn, err := dialSilently(t, ours, id)
	if err == nil { // the host may close the connection before the dial returns
		<-conn.Context().Done()
		err = context.Cause(conn.Context())
	}
	require.ErrorIs(t, err, &quic.ApplicationError{Remote: true})
	ours.eventually(t, "the conflict", func() bool { return ours.Refusals().IdentityConflict() != nil })
	require.ErrorIs(t, ours.Refusals().IdentityConflict(), identity.ErrConflict)
	require.Empty(t, ours.Peers())
}
