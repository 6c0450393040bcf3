package lab

import (
	"bufio"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/systemtest"
)

func ctxForChild() context.Context { return context.Background() }

// labUp starts a lab of fake agents, and checks for leaks after it is taken down.
func labUp(t *testing.T, opts Options) *Lab {
	t.Helper()
	systemtest.Needs(t, "root")
	checkNoLeaks(t)
	return NewForTest(t.Context(), t, withTestDefaults(opts))
}

// withTestDefaults shortens the lab's timeout, because fake agents respond quickly or never. It also disables the race
// detector's one-second sleep at the exit of every command in a node.
func withTestDefaults(opts Options) Options {
	opts.Env = append(opts.Env, "GORACE=atexit_sleep_ms=0")
	if opts.Timeout == 0 {
		opts.Timeout = 30 * time.Second
	}
	return opts
}

// checkNoLeaks checks, after all later cleanups have run, that no lab process, namespace, mount or link is left.
// Namespaces are found through their processes, because nothing else holds a lab's namespaces.
func checkNoLeaks(t *testing.T) {
	t.Helper()
	require.Empty(t, leftovers(t))
	t.Cleanup(func() {
		// The kernel destroys namespaces asynchronously.
		require.Eventually(t, func() bool { return len(leftovers(t)) == 0 }, 10*time.Second, 20*time.Millisecond)
		require.Empty(t, leftovers(t))
	})
}

// labLinkRE matches the names of a lab's links.
var labLinkRE = regexp.MustCompile(`^(lan0|p[0-9]+-n[0-9]+)$`)

func leftovers(t *testing.T) []string {
	t.Helper()
	var left []string
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	require.NoError(t, err)
	for line := range strings.Lines(string(mounts)) {
		if strings.Contains(line, os.TempDir()+"/") {
			left = append(left, line)
		}
	}
	disks, err := filepath.Glob("/sys/class/block/loop*/loop/backing_file")
	require.NoError(t, err)
	for _, disk := range disks {
		// The device may have been detached by now.
		if file, _ := os.ReadFile(disk); strings.HasPrefix(string(file), os.TempDir()+"/") {
			left = append(left, disk+" "+string(file))
		}
	}
	links, err := os.ReadDir("/sys/class/net")
	require.NoError(t, err)
	for _, link := range links {
		if labLinkRE.MatchString(link.Name()) {
			left = append(left, link.Name())
		}
	}
	self, err := os.Stat("/proc/self/exe")
	require.NoError(t, err)
	processes, err := filepath.Glob("/proc/[0-9]*")
	require.NoError(t, err)
	for _, p := range processes {
		// Other labs may be running on this host. Match only processes of this binary, under any bind-mounted path.
		exe, err := os.Stat(p + "/exe")
		if err == nil && os.SameFile(exe, self) && p != fmt.Sprintf("/proc/%d", os.Getpid()) {
			args, _ := os.ReadFile(p + "/cmdline") // it may have exited
			left = append(left, p+" "+string(args))
		}
	}
	return left
}

func TestLab_IsolatesNodes(t *testing.T) {
	l := labUp(t, Options{
		Nodes:      2,
		Config:     []byte("#cloud-config\n"),
		NodeConfig: map[string][]byte{"n2": []byte("#cloud-config\nhostname: two\n")},
	})
	ctx := t.Context()

	out, err := l.Exec(ctx, "n1", "hostname")
	require.NoError(t, err)
	require.Equal(t, "localhost\n", out)
	out, err = l.Exec(ctx, "n2", "hostname")
	require.NoError(t, err)
	require.Equal(t, "two\n", out)
	out, err = l.Exec(ctx, "n2", "cat", "/oem/90_custom.yaml", "/etc/hostname")
	require.NoError(t, err)
	require.Equal(t, "#cloud-config\nhostname: two\ntwo\n", out)

	out, err = l.Exec(ctx, "n1", "sh", "-c",
		"readlink /proc/1/exe; cat /proc/1/cmdline | tr '\\0' ' '; ls /etc/rancher /etc/muster /var/lib/rancher /run /tmp")
	require.NoError(t, err)
	require.Contains(t, out, InitCommand+" "+roleCgroupNode)

	_, err = l.Exec(ctx, "n1", "sh", "-ec", "test ! -e /etc/skel; id root; awk 'BEGIN {}'")
	require.NoError(t, err, "a node gets only what its programs need from the host's /etc")

	unique := rand.Text() // the host may have any fixed name
	for _, dir := range []string{"/etc", "/usr/local", "/etc/rancher", "/tmp", "/run", "/var/lib/rancher", "/"} {
		path := filepath.Join(dir, unique)
		_, err = l.Exec(ctx, "n1", "touch", path)
		require.NoError(t, err)
		_, err = os.Stat(path)
		require.ErrorIs(t, err, os.ErrNotExist, "%s reached the host", path)
		_, err = l.Exec(ctx, "n2", "test", "-e", path)
		require.Error(t, err, "%s reached another node", path)
	}
	_, err = l.Exec(ctx, "n1", "touch", "/usr/x")
	require.Error(t, err, "the image must be read-only")

	ids := map[string]bool{}
	for _, name := range []string{"n1", "n2"} {
		out, err = l.Exec(ctx, name, "sh", "-c", "echo $MUSTER_HARDWARE_ID")
		require.NoError(t, err)
		ids[out] = true
	}
	require.Len(t, ids, 2)
}

func TestLabExec_PassesStreamsAndExitCode(t *testing.T) {
	l := labUp(t, Options{Nodes: 1})
	var out strings.Builder
	err := l.Run(t.Context(), "n1",
		Command{Args: []string{"sh", "-c", "cat; exit 7"}, Stdin: strings.NewReader("in"), Stdout: &out})
	require.Equal(t, 7, ExitCode(err))
	require.Equal(t, "in", out.String())

	_, err = l.Exec(t.Context(), "n1", "sh", "-c", "kill -9 $$")
	require.Equal(t, 137, ExitCode(err))
	_, err = l.Exec(t.Context(), "n1", "no-such-program")
	require.Equal(t, 127, ExitCode(err))
	_, err = l.Exec(t.Context(), "n7", "true")
	require.Equal(t, 2, ExitCode(err))

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = l.Exec(ctx, "n1", "sleep", "1000")
	require.ErrorIs(t, err, context.Canceled)
}

func TestLabKill_KeepsOnlyPersistentData(t *testing.T) {
	l := labUp(t, Options{Nodes: 1, Until: MilestoneSeen})
	ctx := t.Context()
	_, err := l.Exec(ctx, "n1", "sh", "-c",
		"echo kept | tee /usr/local/f /var/lib/rancher/f /etc/rancher/f; sync -f /usr/local; "+
			"echo lost | tee /etc/f /run/f /tmp/f /f; hostname other")
	require.NoError(t, err)
	_, err = l.Exec(ctx, "n1", "/usr/local/bin/muster", "orphan")
	require.NoError(t, err)
	hardwareID, err := l.Exec(ctx, "n1", "sh", "-c", "echo $MUSTER_HARDWARE_ID")
	require.NoError(t, err)

	require.NoError(t, l.Kill(ctx, "n1"))
	rows, err := l.Status(ctx)
	require.NoError(t, err)
	require.Equal(t, PhaseDown, rows[0].Phase)
	require.Zero(t, rows[0].PID)
	require.Equal(t, "other", rows[0].Hostname)
	_, err = l.Exec(ctx, "n1", "true")
	require.ErrorIs(t, err, ErrNodeDown)

	require.NoError(t, l.Start(ctx, "n1"))
	out, err := l.Exec(ctx, "n1", "sh", "-c",
		"cat /usr/local/f /var/lib/rancher/f /etc/rancher/f; ls /etc/f /run/f /tmp/f /f 2>/dev/null; hostname; echo $MUSTER_HARDWARE_ID")
	require.NoError(t, err)
	require.Equal(t, "kept\nkept\nkept\nlocalhost\n"+hardwareID, out)
	require.NoError(t, l.WaitUntil(ctx, MilestoneSeen, time.Minute, nil))
	require.Equal(t, "xx", readNodeFile(t, l, fakeStamp))

	require.NoError(t, l.Wipe(ctx, "n1"))
	require.NoError(t, l.Start(ctx, "n1"))
	require.NoError(t, l.WaitUntil(ctx, MilestoneSeen, time.Minute, nil))
	require.Equal(t, "x", readNodeFile(t, l, fakeStamp))
	again, err := l.Exec(ctx, "n1", "sh", "-c", "echo $MUSTER_HARDWARE_ID")
	require.NoError(t, err)
	require.Equal(t, hardwareID, again)
}

func readNodeFile(t *testing.T, l *Lab, path string) string {
	t.Helper()
	out, err := l.Exec(t.Context(), "n1", "cat", path)
	require.NoError(t, err)
	return out
}

func TestLab_NodeOutlivesItsAgent(t *testing.T) {
	l := labUp(t, Options{Nodes: 2, Until: MilestoneSeen})
	ctx := t.Context()
	before, err := l.Status(ctx)
	require.NoError(t, err)
	require.NotZero(t, before[0].AgentPID)
	require.NoError(t, l.KillAgent(ctx, "n1", unix.SIGKILL))
	rows, err := l.Status(ctx)
	require.NoError(t, err)
	require.Equal(t, PhaseDown, rows[0].Phase)
	require.Equal(t, "the agent is not running: signal SIGKILL", rows[0].Reason)
	require.Equal(t, before[0].PID, rows[0].PID)
	require.Error(t, l.KillAgent(ctx, "n1", unix.SIGKILL))
	_, err = l.Client(ctx, before[0].ID)
	require.ErrorIs(t, err, ErrNodeDown)
	for _, id := range []string{"", before[1].ID} {
		agent, err := l.Client(ctx, id)
		require.NoError(t, err)
		seen, err := api.Call(ctx, agent, api.GetNodes, nil)
		agent.Close()
		require.NoError(t, err)
		require.Equal(t, before[1].ID, selfRow(seen).ID, "the next node responds")
	}

	require.NoError(t, l.Start(ctx, "n1"))
	require.NoError(t, l.WaitUntil(ctx, MilestoneSeen, time.Minute, nil))
	require.NoError(t, l.Start(ctx, "n1"), "starting a running node is a no-op")
	require.Equal(t, "xx", readNodeFile(t, l, fakeStamp))

	_, err = l.Exec(ctx, "n1", "/usr/local/bin/muster", "orphan")
	require.NoError(t, err)
	require.NoError(t, l.Signal(ctx, "n1", unix.SIGTERM))
	require.Eventually(t, func() bool {
		out, err := l.Exec(ctx, "n1", "sh", "-c", "ls -d /proc/[0-9]* | wc -l")
		return err == nil && strings.TrimSpace(out) == "4" // PID 1, sh, ls and wc; the orphan and the agent were reaped
	}, time.Minute, 20*time.Millisecond)
	rows, err = l.Status(ctx)
	require.NoError(t, err)
	require.Equal(t, before[0].PID, rows[0].PID)
}

func TestLabSetK3s_InstallsIntoRunningNodes(t *testing.T) {
	l := labUp(t, Options{Nodes: 2, Until: MilestoneSeen})
	ctx := t.Context()
	_, err := l.Exec(ctx, "n1", "k3s")
	require.Equal(t, 127, ExitCode(err))
	require.NoError(t, l.Kill(ctx, "n2"))
	started, err := l.Exec(ctx, "n1", "cat", fakeStamp)
	require.NoError(t, err)

	dir := t.TempDir()
	binary := filepath.Join(dir, "built")
	require.NoError(t, os.WriteFile(binary, []byte("#!/bin/sh\necho $0 $1\n"), 0o755))
	for _, beside := range []string{"k3s-airgap-images-amd64.tar.zst", "holiday.tar"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, beside), []byte("this is "+beside), 0o644))
	}
	require.NoError(t, l.SetK3s(ctx, binary, t.Output()))
	check := func(name string) {
		out, err := l.Exec(ctx, name, "k3s", "--version")
		require.NoError(t, err)
		require.Equal(t, "/usr/local/bin/k3s --version\n", out)
		out, err = l.Exec(ctx, name, "kubectl", "get")
		require.NoError(t, err)
		require.Equal(t, "/usr/local/bin/kubectl get\n", out)
		_, err = l.Exec(ctx, name, "sh", "-c", "echo >>/usr/local/bin/k3s")
		require.Error(t, err, "the shared binary must be read-only")
		out, err = l.Exec(ctx, name, "sh", "-c", "cat /var/lib/rancher/k3s/agent/images/*")
		require.NoError(t, err)
		require.Equal(t, "this is k3s-airgap-images-amd64.tar.zst", out, "K3s imports all that is there")
	}
	check("n1")
	still, err := l.Exec(ctx, "n1", "cat", fakeStamp)
	require.NoError(t, err)
	require.Equal(t, started, still, "the agent was started again")

	require.NoError(t, l.Restart(ctx))
	check("n1")
	check("n2")
	require.ErrorIs(t, l.SetK3s(ctx, "/no/such/k3s", t.Output()), ErrUsage)
}

func TestLabUp_WaitsForRolesAndWritesTimeline(t *testing.T) {
	var progress strings.Builder
	l := labUp(t, Options{Nodes: 3, Until: MilestoneReady, Env: []string{"FAKE_ROLES=3"}, Progress: &progress})
	require.Contains(t, progress.String(), "all nodes: ready")
	rows, err := l.Status(t.Context())
	require.NoError(t, err)
	require.Len(t, rows, 3)
	for _, row := range rows {
		require.True(t, row.Ready)
		require.Equal(t, api.PathSelf, row.Path)
		require.NotZero(t, row.AgentPID)
		_, err := os.Stat(row.NetNS)
		require.NoError(t, err)
	}
	raw, err := os.ReadFile(filepath.Join(l.Dir(), "timeline.json"))
	require.NoError(t, err)
	require.Contains(t, string(raw), `"ready":`)

	names, err := l.Add(t.Context(), 2)
	require.NoError(t, err)
	require.Equal(t, []string{"n4", "n5"}, names)
	require.NoError(t, l.WaitUntil(t.Context(), MilestoneSeen, time.Minute, nil))
	seen, err := l.ListNodes(t.Context(), "n4")
	require.NoError(t, err)
	require.Len(t, seen, 5)
}

func TestLabUp_KeepsLabAndExplainsTimeout(t *testing.T) {
	systemtest.Needs(t, "root")
	checkNoLeaks(t)
	var progress strings.Builder
	l, err := New(withTestDefaults(Options{
		Nodes: 1, Dir: filepath.Join(t.TempDir(), "lab"),
		Until: MilestoneRoles, Timeout: time.Second, Progress: &progress,
	}))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Down(context.WithoutCancel(t.Context()))) })
	err = l.Up(t.Context())
	require.Equal(t, 3, ExitCode(err))
	require.Contains(t, progress.String(), "n1: waiting for a second node")
	_, err = l.Exec(t.Context(), "n1", "true")
	require.NoError(t, err)
}

func TestLabDown_CleansUpAfterKilledUp(t *testing.T) {
	for _, delay := range []time.Duration{0, 20 * time.Millisecond, 100 * time.Millisecond, 400 * time.Millisecond} {
		t.Run(delay.String(), func(t *testing.T) {
			checkNoLeaks(t)
			dir := filepath.Join(t.TempDir(), "lab")
			up := exec.Command("/proc/self/exe", "lab-up", dir, "3")
			up.Args[0] = "lab-up"
			require.NoError(t, up.Start())
			require.NoError(t, process.Sleep(t.Context(), delay))
			require.NoError(t, up.Process.Kill())
			require.Error(t, up.Wait())
			l, err := At(dir)
			require.NoError(t, err)
			require.NoError(t, l.Down(t.Context()))
			_, err = os.Stat(dir)
			require.ErrorIs(t, err, os.ErrNotExist)
			require.NoError(t, l.Down(t.Context()), "Down is idempotent")
		})
	}
}

func TestLabDown_RemovesPartiallyWrittenFiles(t *testing.T) {
	torn := func(name string) string {
		return strings.ReplaceAll(filepath.Base(durable.TempPattern(name)), "*", "1234")
	}
	for _, left := range [][]string{
		{}, {"lock"}, {"lock", torn("lab.json")}, {"lock", "lab.json", torn("config.yaml")}, {
			"lock", "lab.json", torn("timeline.json"),
		},
	} {
		dir := filepath.Join(t.TempDir(), "lab[1]")
		require.NoError(t, os.Mkdir(dir, 0o700))
		for _, name := range left {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte("{"), 0o600))
		}
		l, err := At(dir)
		require.NoError(t, err)
		require.NoError(t, l.Down(t.Context()))
		require.NoDirExists(t, dir)
	}
}

func TestLabUp_ReplacesInterruptedLab(t *testing.T) {
	systemtest.Needs(t, "root")
	checkNoLeaks(t)
	dir := filepath.Join(t.TempDir(), "lab")
	up := exec.Command("/proc/self/exe", "lab-up", dir, "2")
	require.NoError(t, up.Start())
	require.Eventually(t, func() bool { l, err := Open(dir); return err == nil && countRunning(l) == 2 },
		10*time.Second, 10*time.Millisecond)
	require.NoError(t, up.Process.Signal(syscall.SIGINT))
	require.Error(t, up.Wait())
	l := NewForTest(t.Context(), t, withTestDefaults(Options{Dir: dir, Nodes: 1, Until: MilestoneSeen}))
	nodes, err := l.Nodes()
	require.NoError(t, err)
	require.Equal(t, []string{"n1"}, nodes)
}

func countRunning(l *Lab) int {
	s, err := loadState(l.dir)
	if err != nil {
		return 0
	}
	count := 0
	for _, n := range s.Nodes {
		if n.Init.isAlive() {
			count++
		}
	}
	return count
}

func TestLabDown_FindsLabWithLostState(t *testing.T) {
	systemtest.Needs(t, "root")
	checkNoLeaks(t)
	dir := filepath.Join(t.TempDir(), "lab")
	l := NewForTest(t.Context(), t, withTestDefaults(Options{Dir: dir, Nodes: 2}))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "lab.json"), []byte("{"), 0o600))
	require.NoError(t, l.Down(t.Context()))

	require.NoError(t, l.Up(t.Context()))
	require.Error(t, os.RemoveAll(dir), "only the mount points remain")
}

func TestLabUp_RejectsDirectoryInUse(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "thesis.tex"), nil, 0o600))
	l, err := New(Options{Nodes: 1, Dir: dir})
	require.NoError(t, err)
	require.Equal(t, 2, ExitCode(l.Up(t.Context())))
	require.NoError(t, l.Down(t.Context()))
	_, err = os.Stat(filepath.Join(dir, "thesis.tex"))
	require.NoError(t, err)
}

func TestLab_IsIsolatedUnlessBridgeIsShared(t *testing.T) {
	systemtest.Needs(t, "root")
	checkNoLeaks(t)
	labUp := func(opts Options) *Lab { return NewForTest(t.Context(), t, withTestDefaults(opts)) }
	one := labUp(Options{Nodes: 1, Until: MilestoneSeen})
	other := labUp(Options{Nodes: 1, Until: MilestoneSeen})
	bridge := "t" + strconv.Itoa(os.Getpid())
	left := labUp(Options{Nodes: 1, Bridge: bridge, Until: MilestoneSeen})
	right := labUp(Options{Nodes: 1, Bridge: bridge, Until: MilestoneSeen})

	require.Eventually(t, func() bool { return countVisible(t, left) == 2 && countVisible(t, right) == 2 },
		10*time.Second, 50*time.Millisecond)
	require.Equal(t, 1, countVisible(t, one))
	require.Equal(t, 1, countVisible(t, other))

	// The bridge exists as long as any of its labs, regardless of which one created it.
	require.NoError(t, left.Down(t.Context()))
	later := labUp(Options{Nodes: 1, Bridge: bridge, Until: MilestoneSeen})
	require.Eventually(t, func() bool { return countVisible(t, right) == 3 && countVisible(t, later) == 2 },
		10*time.Second, 50*time.Millisecond)
}

func countVisible(t *testing.T, l *Lab) int {
	t.Helper()
	rows, err := l.ListNodes(t.Context(), "n1")
	require.NoError(t, err)
	return len(rows)
}

func TestLab_AppliesPartitionLossAndLinkDown(t *testing.T) {
	l := labUp(t, Options{Nodes: 3})
	ctx := t.Context()
	const sent = 1000
	all := func(from, to string) {
		require.Equal(t, sent, countDelivered(t, l, from, to, sent), "%s to %s", from, to)
	}
	none := func(from, to string) { require.Zero(t, countDelivered(t, l, from, to, sent), "%s to %s", from, to) }
	all("n1", "n2")

	require.NoError(t, l.Partition(ctx, []string{"n1"}, []string{"n2"}))
	none("n1", "n2")
	none("n2", "n1")
	all("n1", "n3")
	all("n3", "n2")
	require.NoError(t, l.Partition(ctx, []string{"n1", "n2"}, []string{"n3"}))
	all("n1", "n2")
	none("n1", "n3")
	require.NoError(t, l.Restart(ctx, "n3"))
	none("n1", "n3")
	require.NoError(t, l.Heal(ctx))
	all("n1", "n3")

	loss := 30.0
	require.NoError(t, l.Link(ctx, "n2", LinkChange{Loss: &loss}))
	for _, direction := range [][2]string{{"n1", "n2"}, {"n2", "n3"}} {
		got := countDelivered(t, l, direction[0], direction[1], sent)
		require.InDelta(t, 700, got, 100, "%s to %s: 30 %% of %d lost", direction[0], direction[1], sent) // 7 standard deviations
	}
	all("n1", "n3")

	out := true
	require.NoError(t, l.Link(ctx, "n3", LinkChange{Down: &out}))
	carrier, err := l.Exec(ctx, "n3", "cat", "/sys/class/net/eth0/carrier")
	require.NoError(t, err)
	require.Equal(t, "0\n", carrier)
	none("n1", "n3")
	require.NoError(t, l.Heal(ctx))
	all("n1", "n2")
	all("n1", "n3")
}

// countDelivered returns how many of count datagrams from one node reach another.
func countDelivered(t *testing.T, l *Lab, from, to string, count int) int {
	t.Helper()
	addr, err := l.NodeAddr(to)
	require.NoError(t, err)
	reader, writer := io.Pipe()
	publishMu, reported := io.Pipe()
	received := make(chan error, 1)
	go func() {
		err := l.Run(t.Context(), to,
			Command{Args: []string{"muster", "hear", "0.0.0.0:9000", "500ms"}, Stdin: publishMu, Stdout: writer})
		_ = writer.Close() // never fails
		received <- err
	}()
	lines := bufio.NewScanner(reader)
	require.True(t, lines.Scan())
	require.Equal(t, "ready", lines.Text())
	_, err = l.Exec(t.Context(), from, "muster", "tell", addr.String()+":9000", strconv.Itoa(count))
	require.NoError(t, err)
	require.NoError(t, reported.Close())
	require.True(t, lines.Scan())
	got, err := strconv.Atoi(lines.Text())
	require.NoError(t, err)
	require.NoError(t, <-received)
	return got
}

func TestListenSwitch_IsReachableFromNodes(t *testing.T) {
	l := labUp(t, Options{Nodes: 1})
	listener, err := l.ListenSwitch(t.Context(), ":0")
	require.NoError(t, err)
	server := &http.Server{
		Handler:           http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "hello") }),
		ReadHeaderTimeout: time.Second,
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	t.Cleanup(func() {
		require.NoError(t, server.Close())
		require.ErrorIs(t, <-served, http.ErrServerClosed)
	})
	out, err := l.Exec(t.Context(), "n1", "bash", "-c",
		fmt.Sprintf("exec 3<>/dev/tcp/%s && printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3 && cat <&3",
			strings.ReplaceAll(listener.Addr().String(), ":", "/")))
	require.NoError(t, err)
	require.True(t, strings.HasSuffix(out, "hello"), out)
}

func TestCloneState_CopiesPersistentData(t *testing.T) {
	l := labUp(t, Options{Nodes: 2, Until: MilestoneSeen})
	ctx := t.Context()
	_, err := l.Exec(ctx, "n1", "sh", "-c", "echo secret > /usr/local/identity; chmod 600 /usr/local/identity")
	require.NoError(t, err)
	require.NoError(t, l.CloneState(ctx, "n1", "n2"))
	require.NoError(t, l.Start(ctx, "n2"))
	out, err := l.Exec(ctx, "n2", "stat", "-c", "%a %s", "/usr/local/identity")
	require.NoError(t, err)
	require.Equal(t, "600 7\n", out)
	require.Equal(t, 2, ExitCode(l.CloneState(ctx, "n1", "n1")))
}

func TestSave_OtherLabStartsWithSameDataAndHardware(t *testing.T) {
	first, saved := labUp(t, Options{Nodes: 1, Until: MilestoneSeen}), t.TempDir()
	const describe = `echo "$MUSTER_HARDWARE_ID"; stat -c '%a %s %y' /usr/local/identity`
	want, err := first.Exec(t.Context(), "n1", "sh", "-ec", "umask 077; echo secret >/usr/local/identity; "+describe)
	require.NoError(t, err)
	require.NoError(t, first.Save(t.Context(), saved))
	_, err = first.Exec(t.Context(), "n1", "true")
	require.ErrorIs(t, err, ErrNodeDown)
	require.NoError(t, first.Down(t.Context()))

	second := labUp(t, Options{Nodes: 2, Saved: saved, Until: MilestoneSeen})
	got, err := second.Exec(t.Context(), "n1", "sh", "-ec", describe)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.NoFileExists(t, filepath.Join(second.NodeDir("n2"), "usr-local", "identity"), "n2 was not saved")
}

func TestLabLogs_FollowsAgent(t *testing.T) {
	l := labUp(t, Options{Nodes: 1, Until: MilestoneSeen})
	var once strings.Builder
	require.NoError(t, l.Logs(t.Context(), "n1", &once, false))
	require.Contains(t, once.String(), "fake agent of")

	ctx, stop := context.WithCancel(t.Context())
	reader, writer := io.Pipe()
	followed := make(chan error, 1)
	go func() {
		followed <- l.Logs(ctx, "n1", writer, true)
		_ = writer.Close() // never fails
	}()
	require.NoError(t, l.KillAgent(t.Context(), "n1", unix.SIGKILL))
	lines := bufio.NewScanner(reader)
	for lines.Scan() && !strings.Contains(lines.Text(), "SIGKILL") {
	}
	require.Contains(t, lines.Text(), "the agent exited: signal SIGKILL")
	stop()
	require.NoError(t, <-followed)
}
