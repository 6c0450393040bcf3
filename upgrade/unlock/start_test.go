package unlock

import (
	"bufio"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netns"
	"go.uber.org/goleak"

	"github.com/muster-edge/muster/internal/systemtest"
)

// machineEnv makes the test binary act as a booting machine. Its value is the lock's path, the TPM's socket, and the
// timeout of each unlock attempt, or 0 to only serve others. The process retries until it can print its disk key, and
// exits when its standard input closes.
const machineEnv = "MUSTER_TEST_UNLOCK"

// helperEnv makes the test binary act as a helper with its keys in the given directory. It exits in the same way.
const helperEnv = "MUSTER_TEST_HELPER"

func TestMain(m *testing.M) {
	if with := strings.Fields(os.Getenv(machineEnv)); len(with) == 3 {
		if err := startMachine(with[0], with[1], with[2]); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		return
	}
	if dir := os.Getenv(helperEnv); dir != "" {
		if err := startHelper(dir); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		return
	}
	goleak.VerifyTestMain(m)
}

// stdinContext returns a context that is cancelled when standard input closes.
func stdinContext() context.Context {
	ctx, end := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		end()
	}()
	return ctx
}

func startHelper(dir string) error {
	h, err := OpenHelper(dir)
	if err != nil {
		return err
	}
	fmt.Println("starts")
	return h.Serve(stdinContext(), slog.New(slog.DiscardHandler))
}

func startMachine(path, socket, pause string) error {
	each, err := time.ParseDuration(pause)
	if err != nil {
		return err
	}
	ctx := stdinContext()
	sealer, err := OpenSealer(socket)
	if err != nil {
		return err
	}
	l, err := Open(path, sealer)
	if err != nil {
		return err
	}
	served := make(chan error, 1)
	go func() { served <- l.Serve(ctx, slog.New(slog.DiscardHandler)) }()
	fmt.Println("starts")
	for each > 0 && ctx.Err() == nil {
		some, cancel := context.WithTimeout(ctx, each)
		key, err := l.Key(some)
		cancel()
		if err == nil {
			fmt.Println(hex.EncodeToString(key))
			break
		}
		if !errors.Is(err, ErrNoResponse) {
			return err
		}
		fmt.Println(err)
	}
	return <-served
}

// testMachine is a machine with its own network namespace and an emulated TPM.
type testMachine struct {
	*Lock
	diskKey   []byte
	socket    string
	namespace string
}

// newTopology returns machines that are each other's peers. links gives the link of each. All NICs are down.
func newTopology(t testing.TB, links ...int) []*testMachine {
	return newTopologyWith(t, newSite, links...)
}

// linkName returns the name of the namespace that holds a link's bridge.
func linkName(link int) string { return fmt.Sprintf("munlock%d-link%d", os.Getpid(), link) }

func newTopologyWith(
	t testing.TB, newSite func(testing.TB, ...Sealer) ([]*Lock, [][]byte), links ...int,
) []*testMachine {
	systemtest.Needs(t, "root")
	for _, link := range slices.Compact(slices.Sorted(slices.Values(links))) {
		name := linkName(link)
		newNamespace(t, name)
		ip(t, "-n", name, "link", "add", "br0", "type", "bridge")
		ip(t, "-n", name, "link", "set", "br0", "up")
	}
	var sealers []Sealer
	var sockets []string
	for range links {
		dir := t.TempDir()
		sealers, sockets = append(sealers, emulatedTPM(t, dir)), append(sockets, dir+"/tpm")
	}
	locks, keys := newSite(t, sealers...)
	var machines []*testMachine
	for i, link := range links {
		m := &testMachine{Lock: locks[i], diskKey: keys[i], socket: sockets[i], namespace: fmt.Sprintf("munlock%d-%d", os.Getpid(), i)}
		newNamespace(t, m.namespace)
		at, port := linkName(link), fmt.Sprintf("to%d", i)
		ip(t, "-n", at, "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", m.namespace)
		ip(t, "-n", at, "link", "set", port, "master", "br0", "up")
		machines = append(machines, m)
	}
	return machines
}

func newNamespace(t testing.TB, name string) {
	ip(t, "netns", "add", name)
	t.Cleanup(func() { ip(t, "netns", "del", name) })
}

func ip(t testing.TB, args ...string) { runCommand(t, "ip", args...) }

// process is one boot of a machine.
type process struct {
	t     testing.TB
	cmd   *exec.Cmd
	in    io.Closer
	lines *bufio.Reader
}

// powerOn boots machines with their NICs down.
func powerOn(t testing.TB, pause time.Duration, machines ...*testMachine) (starts []*process) {
	for _, m := range machines {
		ip(t, "-n", m.namespace, "link", "set", "eth0", "down")
		starts = append(starts, startProcess(t, m.namespace, fmt.Sprintf("%s=%s %s %s", machineEnv, m.path, m.socket, pause)))
	}
	for _, s := range starts {
		require.True(t, s.expect("starts"))
	}
	return starts
}

// startProcess runs the test binary in a namespace, in the role that env selects.
func startProcess(t testing.TB, namespace, env string) *process {
	cmd := exec.Command("ip", "netns", "exec", namespace, os.Args[0])
	cmd.Env = append(os.Environ(), env)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	return &process{t, cmd, in, bufio.NewReader(out)}
}

func plugIn(t testing.TB, machines ...*testMachine) {
	for _, m := range machines {
		ip(t, "-n", m.namespace, "link", "set", "eth0", "up")
	}
}

// expect reads the machine's output until a line contains what. It returns false on EOF.
func (s *process) expect(what string) bool {
	for {
		line, err := s.lines.ReadString('\n')
		if err != nil || strings.Contains(line, what) {
			return err == nil
		}
	}
}

// powerOff stops the machine and returns its remaining output.
func (s *process) powerOff() string {
	require.NoError(s.t, s.in.Close())
	rest, err := io.ReadAll(s.lines)
	require.NoError(s.t, err)
	require.NoError(s.t, s.cmd.Wait())
	return string(rest)
}

func TestUnlock_ColdStartUnlocksOnlySiteMembers(t *testing.T) {
	machines := newTopology(t, 1, 1, 1, 1, 1, 1, 2)
	site, locked := machines[:5], machines[5:] // one is revoked, and the other is on another link
	var answered []Identity
	for _, m := range append(slices.Clone(site), machines[6]) {
		answered = append(answered, m.Identity())
	}
	for _, m := range site {
		require.NoError(t, m.SetClients(answered))
	}
	starts := powerOn(t, time.Second, machines...)
	// A second process serves on the same machine, as the agent would. It does not request a share, because an emulated
	// TPM, unlike the kernel's resource manager, cannot serve two processes.
	second := powerOn(t, 0, site[0])[0]
	plugIn(t, machines...)
	for i, m := range site {
		require.True(t, starts[i].expect(hex.EncodeToString(m.diskKey)))
	}
	second.powerOff()
	for i, m := range locked {
		s := starts[len(site)+i]
		for range 2 { // the second attempt began when all others were up
			require.True(t, s.expect("no peer responded on eth0"))
		}
		require.NotContains(t, s.powerOff(), hex.EncodeToString(m.diskKey))
	}
	for _, s := range starts[:len(site)] {
		s.powerOff()
	}
}

func TestUnlock_MemberThatMissedRevocationWithholdsShare(t *testing.T) {
	machines := newTopology(t, 1, 1, 1)
	running, off, stolen := machines[0], machines[1], machines[2]
	require.NoError(t, running.SetClients(identities(off.Lock)))
	defer powerOn(t, 0, running)[0].powerOff()
	plugIn(t, running)
	member := powerOn(t, time.Second, off)[0]
	defer member.powerOff()
	thief := powerOn(t, time.Second, stolen)[0]
	plugIn(t, off)
	require.True(t, member.expect(hex.EncodeToString(off.diskKey)))
	plugIn(t, stolen)
	for range 3 {
		require.True(t, thief.expect("no peer responded on eth0"))
	}
	require.NotContains(t, thief.powerOff(), hex.EncodeToString(stolen.diskKey))
}

func TestReachable_HonoursLinkFilter(t *testing.T) {
	machines := newTopology(t, 1, 1)
	own, other := machines[0], machines[1]
	defer powerOn(t, 0, other)[0].powerOff()
	plugIn(t, machines...)
	own.exchange = (*requester).run
	inNamespace(t, own.namespace, func() {
		present := func(within time.Duration) []string {
			ctx, cancel := context.WithTimeout(t.Context(), within)
			defer cancel()
			responsive, err := own.Reachable(ctx, identities(other.Lock))
			require.NoError(t, err)
			return responsive
		}
		require.Len(t, present(testTimeout), 1)
		own.SetLinkFilter(func(name string) bool { return name != "eth0" })
		require.Empty(t, present(2*helloInterval))
	})
}

// inNamespace runs do in the named network namespace.
func inNamespace(t *testing.T, name string, do func()) {
	runtime.LockOSThread()
	own, err := netns.Get()
	require.NoError(t, err)
	defer own.Close()
	other, err := netns.GetFromName(name)
	require.NoError(t, err)
	defer other.Close()
	require.NoError(t, netns.Set(other))
	defer func() {
		require.NoError(t, netns.Set(own))
		runtime.UnlockOSThread()
	}()
	do()
}

// newPairWithHelper returns two machines on separate links, and a function that starts their helper on a link.
func newPairWithHelper(t testing.TB) (machines []*testMachine, h *Helper, helpOn func(link int) *process) {
	dir := t.TempDir()
	h = openHelper(t, dir)
	machines = newTopologyWith(t, func(t testing.TB, sealers ...Sealer) ([]*Lock, [][]byte) { return newPair(t, h, sealers...) }, 1, 2)
	return machines, h, func(link int) *process {
		s := startProcess(t, linkName(link), helperEnv+"="+dir)
		require.True(t, s.expect("starts"))
		return s
	}
}

// One of the two machines is lost or stolen.
func TestHelper_UnlocksOnlyOnItsLink(t *testing.T) {
	machines, h, helpOn := newPairWithHelper(t)
	requireOpen := func(which int) {
		starts := powerOn(t, time.Second, machines...)
		plugIn(t, machines...)
		for i, s := range starts {
			if i == which {
				require.True(t, s.expect(hex.EncodeToString(machines[i].diskKey)))
			} else {
				for range 2 {
					require.True(t, s.expect("no peer responded on eth0"))
				}
				require.NotContains(t, s.powerOff(), hex.EncodeToString(machines[i].diskKey))
			}
		}
		if which >= 0 {
			starts[which].powerOff()
		}
	}
	requireOpen(-1)
	for i, link := range []int{1, 2} {
		helper := helpOn(link)
		requireOpen(i)
		helper.powerOff()
	}
	require.NoError(t, h.Revoke("m0"))
	defer helpOn(1).powerOff()
	requireOpen(-1)
}

// BenchmarkSurvivor is like BenchmarkColdStart, for one of two machines and their helper.
func BenchmarkSurvivor(b *testing.B) {
	machines, _, helpOn := newPairWithHelper(b)
	defer helpOn(1).powerOff()
	var sent []time.Duration
	for b.Loop() {
		s := powerOn(b, testTimeout, machines[0])[0]
		up := time.Now()
		plugIn(b, machines[0])
		require.True(b, s.expect(hex.EncodeToString(machines[0].diskKey)))
		sent = append(sent, time.Since(up))
		s.powerOff()
	}
	report(b, sent)
}

// BenchmarkColdStart measures the time from link-up to unlock for a site of five, with and without a sixth machine on
// another link. Most of it is duplicate address detection. With the sixth machine, the others also wait for
// revocationQueryTimeout.
func BenchmarkColdStart(b *testing.B) {
	for name, links := range map[string][]int{"all are there": {1, 1, 1, 1, 1}, "one is elsewhere": {1, 1, 1, 1, 1, 2}} {
		b.Run(name, func(b *testing.B) {
			machines := newTopology(b, links...)
			var sent []time.Duration
			for b.Loop() {
				sent = append(sent, coldStart(b, machines[:5], machines[5:])...)
			}
			report(b, sent)
		})
	}
}

// coldStart returns each site machine's unlock time. The others must stay locked.
func coldStart(b *testing.B, site, others []*testMachine) []time.Duration {
	all := slices.Concat(site, others)
	starts := powerOn(b, testTimeout, all...)
	up := time.Now()
	plugIn(b, all...)
	sent, open := make([]time.Duration, len(site)), make([]bool, len(site))
	var watching sync.WaitGroup
	for i, m := range site {
		watching.Go(func() {
			open[i] = starts[i].expect(hex.EncodeToString(m.diskKey))
			sent[i] = time.Since(up)
		})
	}
	watching.Wait()
	require.NotContains(b, open, false)
	for i, m := range slices.Backward(all) {
		require.NotContains(b, starts[i].powerOff(), hex.EncodeToString(m.diskKey))
	}
	return sent
}

func report(b *testing.B, sent []time.Duration) {
	slices.Sort(sent)
	b.ReportMetric(sent[len(sent)/2].Seconds(), "s-median")
	b.ReportMetric(sent[len(sent)-1].Seconds(), "s-slowest")
	b.ReportMetric(float64(len(sent)), "disks")
}
