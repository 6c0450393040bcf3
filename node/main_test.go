package node

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/p2p/token"
)

// settlingTestMain gives what tests closed last time to end: goleak waits for half a second, which a busy
// machine may not have.
type settlingTestMain struct{ *testing.M }

func (m settlingTestMain) Run() int {
	code := m.M.Run()
	time.Sleep(2 * time.Second)
	return code
}

func TestMain(m *testing.M) {
	flag.Parse()
	goleak.VerifyTestMain(settlingTestMain{m},
		// Started for good by the first use of libp2p in a process.
		goleak.IgnoreTopFunction("github.com/ipfs/go-log/v2/writer.(*MirrorWriter).logRoutine"),
		goleak.IgnoreAnyFunction("github.com/libp2p/go-flow-metrics.(*sweeper).run"),
		// A probe in hand outlives memberlist's shutdown by some seconds; a list that
		// was never shut down shows by its other goroutines.
		goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode"),
	)
}

// waitFor bounds what happens by itself; it is reached only when it never does.
const waitFor = time.Minute

// testConfig is a configuration whose token is given and that leaves the machine
// alone.
func testConfig(t *testing.T, text string) *config.Config {
	t.Helper()
	file := filepath.Join(t.TempDir(), "config.yaml")
	require.NoError(t, os.WriteFile(file, []byte("#cloud-config\n"+text), 0o600))
	c, warnings, err := config.Load(t.Context(), config.Sources{Files: []string{file}})
	require.NoError(t, err)
	require.Empty(t, warnings)
	return c
}

func testToken(t *testing.T) string {
	t.Helper()
	shared, err := token.Generate(token.Options{})
	require.NoError(t, err)
	return shared.Encode()
}

// shortDir is a temporary directory whose path leaves room for the name of a
// socket (108 bytes in all).
func shortDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "muster")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	return dir
}

type testLog struct{ t testing.TB }

func (l testLog) Write(b []byte) (int, error) {
	l.t.Log(strings.TrimSpace(string(b)))
	return len(b), nil
}

// testAgent is an agent on loopback that can be stopped and started again.
type testAgent struct {
	*Agent
	t    *testing.T
	opts Options
	// distro stands in for K3s, where it is set.
	distro k3s.Distro

	mu     sync.Mutex
	cancel context.CancelFunc
	done   chan error
}

func (a *testAgent) isRunning() bool    { return a.sharedHost.Load() != nil }
func (a *testAgent) phase() phaseRecord { return a.phases.get() }
func (a *testAgent) status() api.Status { return a.view.status() }
func (a *testAgent) nodes() []api.Node  { return a.view.nodes() }

// conditions returns the agent's conditions, except for the warnings about the test's configuration.
func (a *testAgent) conditions() condition.Reports {
	return slices.DeleteFunc(a.view.conditions(), func(r condition.Report) bool {
		return r.Code == condition.ConfigWarning || r.Code == condition.PolicyDrift
	})
}

func (a *testAgent) has(code condition.Code) bool { return a.view.conditions().Has(code) }
func (a *testAgent) waitingFor() []string         { return a.conditions().Strings() }

// newTestAgent makes an agent that has not begun to run.
func newTestAgent(t *testing.T, hostname, text string) *testAgent {
	t.Helper()
	dir := shortDir(t)
	a := &testAgent{t: t, opts: Options{
		Config: testConfig(t, text), StateDir: filepath.Join(dir, "state"), RunDir: filepath.Join(dir, "run"),
		Hostname: hostname, Listen: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, Port: allocatePort(t), NoMDNS: true,
		ProbeDNS: func(context.Context) bool { return false },
		Log: slog.New(slog.NewTextHandler(testLog{t}, &slog.HandlerOptions{Level: slog.LevelInfo})).
			With("host", hostname),
	}}
	a.opts.Config.P2P.DisableDHT = len(a.opts.Config.P2P.DHTBootstrap) == 0 // tests leave the Internet alone
	t.Cleanup(a.stop)
	return a
}

var portsAllocated atomic.Int64

// allocatePort is one that an agent finds free when it comes back: Linux gives nobody a port above 60999 who
// does not ask for it.
func allocatePort(t *testing.T) int {
	t.Helper()
	const first, count = 61000, 4000
	for range count {
		port := first + (os.Getpid()+int(portsAllocated.Add(1)))%count
		addr := fmt.Sprintf("127.0.0.1:%d", port)
		tcp, err := net.Listen("tcp4", addr)
		if err != nil {
			continue
		}
		udp, err := net.ListenPacket("udp4", addr)
		_ = tcp.Close()
		if err != nil {
			continue
		}
		_ = udp.Close()
		return port
	}
	require.FailNow(t, "no free port")
	return 0
}

func (a *testAgent) start() {
	a.t.Helper()
	agent, err := New(a.opts)
	require.NoError(a.t, err)
	if a.distro != nil {
		require.NoError(a.t, agent.distro.Close())
		agent.distro = a.distro
	}
	ctx, cancel := context.WithCancel(context.Background())
	a.mu.Lock()
	a.Agent, a.cancel, a.done = agent, cancel, make(chan error, 1)
	a.mu.Unlock()
	go func() { a.done <- agent.Run(ctx) }()
}

// stop ends the agent as SIGTERM does.
func (a *testAgent) stop() {
	a.t.Helper()
	a.mu.Lock()
	cancel := a.cancel
	a.cancel = nil
	a.mu.Unlock()
	if cancel == nil {
		return
	}
	cancel()
	require.NoError(a.t, <-a.done)
}

func (a *testAgent) client() *api.Client { return api.NewClient(a.opts.RunDir) }

// do asks for what is judged by its error alone.
func do[Request, Response any](c *api.Client, e api.Endpoint[Request, Response], req Request) error {
	_, err := api.Call(context.Background(), c, e, req)
	return err
}

func setDNS(c *api.Client, name string, addresses []string) error {
	return do(c, api.SetDNS, api.DNSRequest{Name: name, Addresses: addresses})
}

// waitUntil waits on the agent's own changes, so that a lost one fails a test.
func (a *testAgent) waitUntil(what string, ok func() bool) {
	a.t.Helper()
	deadline := time.After(waitFor)
	for {
		changed := a.changed.Changed()
		if ok() {
			return
		}
		select {
		case <-changed:
		case <-time.After(time.Second): // what waits says nothing when time alone passes
		case <-deadline:
			require.Failf(a.t, "never came", "%s; %s is in phase %s and says %q", what, a.opts.Hostname,
				a.phase().Phase, a.waitingFor())
		}
	}
}

// bootstrap is where the others find this agent.
func (a *testAgent) bootstrap() string {
	a.t.Helper()
	a.waitUntil("a control plane", a.isRunning)
	for _, addr := range a.host.Addrs() {
		if strings.Contains(addr.String(), "/tcp/") {
			return addr.String()
		}
	}
	require.Fail(a.t, "no address")
	return ""
}
