package os_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/semaphore"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/vm"
)

// These are upper bounds. An emulated boot takes a minute on a busy host.
const (
	bootTimeout  = 5 * time.Minute
	shellTimeout = 3 * time.Minute
	// upgradeTimeout covers pulling an image and writing a slot, or reading all slots. installTimeout covers writing
	// three slots.
	upgradeTimeout = 10 * time.Minute
	installTimeout = 15 * time.Minute
	readyTimeout   = 15 * time.Minute
	// fallbackTimeout covers all boot attempts of an image and the boot of the old one.
	fallbackTimeout = 15 * time.Minute
	// healthDeadline is in the cloud-config of all machines.
	healthDeadline = 2 * time.Minute
)

// pollInterval is the minimum time between polls.
const pollInterval = time.Second

// machine is a VM bound to a test. Its methods fail the test, so call them on the test's goroutine.
type machine struct {
	*vm.Machine
	t    testing.TB
	disk string
	net  *vm.Network
}

// capacity limits parallel tests to three. A test that needs a responsive API server takes two units.
var capacity = semaphore.NewWeighted(3)

// parallel calls t.Parallel and acquires one unit of capacity.
func parallel(t *testing.T) {
	t.Helper()
	t.Parallel()
	acquireCapacity(t, 1)
}

// acquireCapacity acquires n units until the test finishes or calls release.
func acquireCapacity(t *testing.T, n int64) (release func()) {
	t.Helper()
	require.NoError(t, capacity.Acquire(t.Context(), n))
	release = sync.OnceFunc(func() { capacity.Release(n) })
	t.Cleanup(release)
	return release
}

// startMachine powers a machine on. Without a network it gets one of its own, which serves the registry.
func startMachine(t testing.TB, opts vm.Options) *machine {
	t.Helper()
	if opts.Network == nil {
		opts.Network = newNetwork(t)
	}
	if opts.CPUs == 0 {
		// With several emulated machines, one vCPU is faster than two: one would spin on a lock while its holder is
		// descheduled.
		opts.CPUs = 1
	}
	if opts.MemoryMiB == 0 {
		opts.MemoryMiB = 1536
	}
	if opts.Name == "" {
		opts.Name = testName(t)
	}
	if opts.LogDir == "" && os.Getenv("MUSTER_VM_LOGS") == "" {
		opts.LogDir = t.TempDir()
	}
	v, err := vm.Start(t.Context(), opts)
	require.NoError(t, err)
	m := &machine{Machine: v, t: t, disk: opts.Disk, net: opts.Network}
	t.Cleanup(func() {
		if t.Failed() {
			m.dumpDiagnostics()
		}
		v.Close()
	})
	return m
}

// withT returns the machine bound to a subtest.
func (m *machine) withT(t testing.TB) *machine {
	clone := *m
	clone.t = t
	return &clone
}

func testName(t testing.TB) string { return strings.NewReplacer("/", "-", " ", "-").Replace(t.Name()) }

func newNetwork(t testing.TB) *vm.Network {
	t.Helper()
	n, err := vm.NewNetwork(t.Context())
	require.NoError(t, err)
	t.Cleanup(n.Close)
	serveRegistry(t, n)
	return n
}

// try runs a script in the guest.
func (m *machine) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), shellTimeout)
	defer cancel()
	return m.Run(ctx, script)
}

// sh runs a script that must succeed and returns its output without the final newline.
func (m *machine) sh(script string) string {
	m.t.Helper()
	out, err := m.try(script)
	require.NoError(m.t, err)
	return strings.TrimSuffix(out, "\n")
}

// eventually polls a condition, across resets. A poll may run muster, which costs seconds of emulated CPU time, so the
// pause grows with the poll's duration. It is capped, because a poll during boot lasts as long as the boot.
func (m *machine) eventually(timeout time.Duration, what string, condition func() bool) {
	m.t.Helper()
	deadline := time.Now().Add(timeout)
	for {
		start := time.Now()
		if condition() {
			return
		}
		require.True(m.t, time.Now().Before(deadline), "waited %s for %s", timeout, what)
		time.Sleep(min(max(pollInterval, 3*time.Since(start)), 5*pollInterval))
	}
}

// waitOutput waits until a script's output contains text.
func (m *machine) waitOutput(timeout time.Duration, script, text string) {
	m.t.Helper()
	var last string
	m.eventually(timeout, fmt.Sprintf("%q from `%s`", text, script), func() bool {
		out, _ := m.try(script) // retried
		if out != last {
			m.t.Logf("%s: %s", script, out)
		}
		last = out
		return strings.Contains(out, text)
	})
}

// status is the subset of `muster status -o json` that the tests read.
type status struct {
	ID         string
	Hostname   string
	Site       string
	Phase      string
	Role       string
	Address    string
	Verdict    api.Verdict       `json:"health_check"`
	Conditions condition.Reports `json:"conditions"`
}

// tryJSON decodes a muster command's JSON output into resp, and reports whether the command succeeded.
func (m *machine) tryJSON(command string, resp any) bool {
	m.t.Helper()
	out, err := m.try("muster " + command + " -o json 2>/dev/null")
	if err != nil {
		return false
	}
	require.NoError(m.t, json.Unmarshal([]byte(out), resp), out)
	return true
}

// status queries the agent's socket. It returns the zero value if the agent does not respond.
func (m *machine) status() (s status) {
	m.t.Helper()
	out, err := m.try(
		`printf 'GET /v1/status HTTP/1.0\r\n\r\n' | socat -t 10 - UNIX-CONNECT:/run/muster/muster.sock 2>/dev/null`)
	if err != nil {
		return s
	}
	resp, err := http.ReadResponse(bufio.NewReader(strings.NewReader(out)), nil)
	if err != nil {
		return s
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode == http.StatusOK {
		require.NoError(m.t, json.Unmarshal(body, &s), "%s", body)
	}
	return s
}

// slot and state are the subset of `muster os status -o json` that the tests read.
type slot struct {
	Version string
	Digest  string
	Good    bool
	Tries   int
}

type state struct {
	Booted         string
	Slots          map[string]slot
	Quarantined    []json.RawMessage
	LastUpgrade    map[string]any      `json:"last_upgrade"`
	FallbackReason condition.Condition `json:"fallback_reason"`
}

func (m *machine) state() (s state) {
	m.t.Helper()
	require.True(m.t, m.tryJSON("os status", &s), "`muster os status` fails")
	return s
}

// waitReady waits until the node is running without blocking conditions.
func (m *machine) waitReady() {
	m.t.Helper()
	m.eventually(readyTimeout, "the node to be ready", func() bool {
		s := m.status()
		return s.Phase == "running" && len(s.Conditions.Blocking()) == 0
	})
}

// waitGood waits until the running image is marked good.
func (m *machine) waitGood() {
	m.t.Helper()
	m.eventually(readyTimeout, "the image to be good", func() bool { return m.status().Verdict == api.VerdictGood })
}

// bootReport is muster-init's report on this boot, or the zero value if the guest does not respond.
type bootReport struct {
	Slot     string
	Image    string
	Problems []string
}

func (m *machine) bootReport() (b bootReport) {
	m.t.Helper()
	out, err := m.try("cat /run/muster/boot.json")
	if err == nil {
		require.NoError(m.t, json.Unmarshal([]byte(out), &b), out)
	}
	return b
}

// waitBooted waits until the machine runs from a slot.
func (m *machine) waitBooted(slot string, timeout time.Duration) {
	m.t.Helper()
	m.eventually(timeout, "slot "+slot+" to be booted", func() bool { return m.bootReport().Slot == slot })
}

// version returns the running image's version.
func (m *machine) version() string {
	m.t.Helper()
	return m.sh(`. /etc/os-release; echo "$IMAGE_VERSION"`)
}

// upgrade writes an image into the other slot.
func (m *machine) upgrade(p pushedImage) {
	m.t.Helper()
	m.waitDHCP()
	m.runLong(upgradeCommand(p))
}

// waitDHCP waits for an address from DHCP, and returns the name of its NIC. A single node is ready without a network,
// and emulated udev may need a minute more to hand the NIC to networkd.
func (m *machine) waitDHCP() (nic string) {
	m.t.Helper()
	m.eventually(shellTimeout, "an address from DHCP", func() bool {
		out, err := m.try("ip -o -4 address show to " + vm.Host.String() + "/24 | cut -d ' ' -f 2")
		nic = strings.TrimSpace(out)
		return err == nil && nic != ""
	})
	return nic
}

// verify reads every file of all slots.
func (m *machine) verify() {
	m.t.Helper()
	m.runLong("muster os status --verify")
}

// runLong runs a command that reads or writes whole images, and must succeed.
func (m *machine) runLong(command string) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), upgradeTimeout)
	defer cancel()
	out, err := m.Run(ctx, command)
	require.NoError(m.t, err, out)
}

func upgradeCommand(p pushedImage) string { return "muster os upgrade --insecure " + p.ref() }

// reboot reboots the guest without the reboot lock, and returns when the next boot has begun.
func (m *machine) reboot() {
	m.t.Helper()
	m.rebootWith("systemctl reboot")
}

func (m *machine) rebootWith(command string) {
	m.t.Helper()
	boots := m.Boots()
	m.sh("(sleep 1; " + command + ") >/dev/null 2>&1 &")
	ctx, cancel := context.WithTimeout(m.t.Context(), bootTimeout)
	defer cancel()
	require.NoError(m.t, m.WaitBoots(ctx, boots+1))
}

func (m *machine) powerOff() {
	m.t.Helper()
	m.sh("(sleep 1; systemctl poweroff) >/dev/null 2>&1 &")
	ctx, cancel := context.WithTimeout(m.t.Context(), bootTimeout)
	defer cancel()
	require.NoError(m.t, m.WaitOff(ctx))
}

func (m *machine) powerOn() {
	m.t.Helper()
	require.NoError(m.t, m.PowerOn(m.t.Context()))
}

// dumpDiagnostics logs the machine's state after a failure, and saves its journal.
func (m *machine) dumpDiagnostics() {
	lines := m.Console().Lines()
	for _, l := range lines[max(0, len(lines)-25):] {
		m.t.Logf("console %7.2f %s", l.At.Seconds(), l.Text)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, command := range []string{
		"muster why", "muster os status", "cat /run/muster/boot.json", "systemctl --failed --no-legend",
		"journalctl -b -n 30 --no-pager -u muster -u k3s",
	} {
		out, err := m.Run(ctx, command+" 2>&1")
		m.t.Logf("%s: %v\n%s", command, err, out)
		if errors.Is(err, vm.ErrOff) || ctx.Err() != nil {
			return
		}
	}
	if dir := os.Getenv("MUSTER_VM_LOGS"); dir != "" {
		journal, err := m.Run(ctx, "journalctl -b --no-pager")
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, fmt.Sprintf("%s.journal.log", testName(m.t))), []byte(journal), 0o644)
		}
		if err != nil {
			m.t.Logf("journal: %v", err)
		}
	}
}

// whyCommand runs `muster why`, and succeeds also on an unhealthy node.
const whyCommand = "muster why || test $? = 1"
