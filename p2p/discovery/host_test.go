package discovery

import (
	"context"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/muster-edge/muster/p2p"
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
	*p2p.Host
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

func newTestHost(t testing.TB, n token.Network, change ...func(*p2p.HostConfig)) *testHost {
	ledger := &fakeLedger{}
	cfg := p2p.HostConfig{
		Identity: testIdentity(t), Network: n, MembershipStatus: ledger.get,
		Listen: []netip.Addr{netip.MustParseAddr("127.0.0.1")},
		Log:    slog.New(slog.NewTextHandler(testLog{t}, nil)),
	}
	for _, c := range change {
		c(&cfg)
	}
	h, err := p2p.NewHost(cfg)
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

func (h *testHost) hasPeer(p peer.ID) bool {
	return slices.ContainsFunc(h.Peers(), func(have p2p.Peer) bool { return have.ID == p })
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
	if len(os.Getenv(lanNodeEnv)) > 0 {
		runLANNode()
		return
	}
	goleak.VerifyTestMain(drainingMain{m},
		// Library goroutines that run for the life of the process.
		goleak.IgnoreTopFunction("github.com/ipfs/go-log/v2/writer.(*MirrorWriter).logRoutine"),
		goleak.IgnoreAnyFunction("github.com/libp2p/go-flow-metrics.(*sweeper).run"),
	)
}
