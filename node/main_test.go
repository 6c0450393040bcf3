package node

import (
	"context"
	"errors"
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
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

// settlingTestMain gives the last test's goroutines time to exit. goleak waits only half a second, which may be too
// short on a busy machine.
type settlingTestMain struct{ *testing.M }

func (m settlingTestMain) Run() int {
	code := systemtest.HideServices(m.M.Run)
	time.Sleep(2 * time.Second)
	return code
}

func TestMain(m *testing.M) {
	systemtest.IsolateNetwork()
	systemtest.RaiseParallelism()
	flag.Parse()
	goleak.VerifyTestMain(settlingTestMain{m},
		// The first use of libp2p starts these permanently.
		goleak.IgnoreTopFunction("github.com/ipfs/go-log/v2/writer.(*MirrorWriter).logRoutine"),
		goleak.IgnoreAnyFunction("github.com/libp2p/go-flow-metrics.(*sweeper).run"),
		// A probe in progress outlives memberlist's shutdown by a few seconds. A list that was never shut down is still
		// detected by its other goroutines.
		goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode"),
	)
}

// waitFor is the timeout for expected events. A passing test never reaches it.
const waitFor = time.Minute

// testConfig loads a cloud-config that consists of text, and requires that it has no warnings.
func testConfig(t *testing.T, text string) *config.Config {
	t.Helper()
	c, warnings := loadTestConfig(t, text)
	require.Empty(t, warnings)
	return c
}

func loadTestConfig(t *testing.T, text string) (*config.Config, []config.Warning) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "config.yaml")
	require.NoError(t, os.WriteFile(file, []byte("#cloud-config\n"+text), 0o600))
	c, warnings, err := config.Load(t.Context(), config.Sources{Files: []string{file}})
	require.NoError(t, err)
	return c, warnings
}

func testToken(t *testing.T) string {
	t.Helper()
	shared, err := token.Generate(token.Options{})
	require.NoError(t, err)
	return shared.Encode()
}

// shortDir returns a temporary directory whose path is short enough for a Unix socket (108 bytes in total).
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

	mu     sync.Mutex
	cancel context.CancelFunc
	done   chan error
}

func (a *testAgent) isRunning() bool    { return a.sharedHost.Load() != nil }
func (a *testAgent) phase() phaseRecord { return a.phases.get() }
func (a *testAgent) status() api.Status { return a.view.status() }
func (a *testAgent) nodes() []api.Node  { return a.view.nodes() }

// conditions returns the agent's conditions, except for the warnings about the test's configuration, and about the
// hardware that all its agents share.
func (a *testAgent) conditions() condition.Reports {
	return slices.DeleteFunc(a.view.conditions(), func(r condition.Report) bool {
		return r.Code == condition.ConfigWarning || r.Code == condition.PolicyDrift || r.Code == condition.HardwareClaimed
	})
}

func (a *testAgent) has(code condition.Code) bool { return a.view.conditions().Has(code) }
func (a *testAgent) waitingFor() []string         { return a.conditions().Strings() }

// absentK3s is a K3s that is stopped, and cannot be started.
type absentK3s struct{}

var errNoK3s = errors.New("a test agent has no K3s")

func (absentK3s) State() k3s.State                                { return k3s.State{} }
func (absentK3s) Changed() <-chan struct{}                        { return nil }
func (absentK3s) Stop(context.Context) error                      { return nil }
func (absentK3s) CommitUpgrade() error                            { return nil }
func (absentK3s) Sync() error                                     { return nil }
func (absentK3s) Close() error                                    { return nil }
func (absentK3s) Apply(context.Context, k3s.Spec) error           { return errNoK3s }
func (absentK3s) Wipe(context.Context, bool) (string, error)      { return "", errNoK3s }
func (absentK3s) ResetCluster(context.Context, k3s.Spec) error    { return errNoK3s }
func (absentK3s) Restore(context.Context, k3s.Spec, string) error { return errNoK3s }

func (absentK3s) TakeSnapshot(context.Context, snapshot.Snapshot) (snapshot.Snapshot, error) {
	return snapshot.Snapshot{}, errNoK3s
}

// newTestAgent returns an agent that is not started yet. It can neither control its host's K3s nor reboot its host.
func newTestAgent(t *testing.T, hostname, text string) *testAgent {
	t.Helper()
	dir := shortDir(t)
	a := &testAgent{t: t, opts: Options{
		Config: testConfig(t, text), StateDir: filepath.Join(dir, "state"), RunDir: filepath.Join(dir, "run"),
		Hostname: hostname, Listen: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, Port: allocatePort(t), NoMDNS: true,
		Hardware: &testHardware{},
		Distro:   absentK3s{},
		Reboot:   func(context.Context) error { return errors.New("a test agent cannot reboot its host") },
		ProbeDNS: func(context.Context) bool { return false },
		Log: slog.New(slog.NewTextHandler(testLog{t}, &slog.HandlerOptions{Level: slog.LevelInfo})).
			With("host", hostname),
	}}
	a.opts.Config.P2P.DisableDHT = len(a.opts.Config.P2P.DHTBootstrap) == 0 // tests must not use the Internet
	t.Cleanup(a.stop)
	return a
}

var portsAllocated atomic.Int64

// allocatePort returns a port that is still free when an agent restarts, because Linux assigns no ephemeral ports above
// 60999.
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
	ctx, cancel := context.WithCancel(context.Background())
	a.mu.Lock()
	a.Agent, a.cancel, a.done = agent, cancel, make(chan error, 1)
	a.mu.Unlock()
	go func() { a.done <- agent.Run(ctx) }()
}

// stop stops the agent as SIGTERM does.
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

// do calls an endpoint and returns only its error.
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
		case <-time.After(time.Second): // the passage of time alone causes no notification
		case <-deadline:
			require.Failf(a.t, "never came", "%s; %s is in phase %s and says %q", what, a.opts.Hostname,
				a.phase().Phase, a.waitingFor())
		}
	}
}

// bootstrap returns this agent's bootstrap address.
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

// apply replaces the site's configuration.
func (a *testAgent) apply(text string) error {
	req := api.ConfigurationRequest{Action: api.ConfigurationApply, Text: "#cloud-config\nk3s.enabled: false\n" + text}
	_, err := api.Call(a.t.Context(), a.client(), api.ChangeConfig, req)
	return err
}

func (a *testAgent) policy() roles.Policy {
	policy, err := api.Call(a.t.Context(), a.client(), api.GetPolicy, nil)
	require.NoError(a.t, err)
	return policy
}
