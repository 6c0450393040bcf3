package systemd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Generous timeouts: these operations take about a second on an idle host.
const (
	bootTimeout = time.Minute
	stopTimeout = time.Minute
	waitTimeout = time.Minute
)

// namePrefix starts a container's name; the test's PID and a counter follow.
const namePrefix = "muster-e2e-"

// container is a machine with systemd as PID 1.
type container struct {
	t    *testing.T
	name string
	// leader is the host PID of the container's init.
	leader int
	nspawn *exec.Cmd
	// shared is the host directory mounted at /shared.
	shared string
}

// enterCgroupScript moves nspawn into its own cgroups, because it creates the payload's cgroups next to its caller's.
// It supports cgroup v1, v2 and hybrid mode.
const enterCgroupScript = `set -eu
for top in /sys/fs/cgroup /sys/fs/cgroup/unified /sys/fs/cgroup/*/; do
	[ -w "$top/cgroup.procs" ] || continue
	case $top in */) [ -e "$top/cgroup.sane_behavior" ] || continue ;; esac # another program's group
	mkdir -p "$top/$0"
	if [ -e "$top/cpuset.cpus" ]; then
		cat "$top/cpuset.cpus" >"$top/$0/cpuset.cpus"
		cat "$top/cpuset.mems" >"$top/$0/cpuset.mems"
	fi
	echo $$ > "$top/$0/cgroup.procs"
done
exec "$@"`

// containerCount counts the containers of this process.
var containerCount atomic.Int32

// boot starts a machine on an in-memory overlay of the shared rootfs.
func boot(t *testing.T) *container {
	t.Helper()
	return bootFrom(t, rootfs(t), "--volatile=overlay")
}

// bootForContainers starts a machine that can run Docker containers and pods. system holds the arguments for `prepare`.
func bootForContainers(t *testing.T, system ...string) *container {
	t.Helper()
	root := filepath.Join(t.TempDir(), "root") // container images need a real disk
	out, err := exec.Command("cp", "-a", "--reflink=auto", rootfs(t, system...), root).CombinedOutput()
	require.NoError(t, err, "%s", out)
	t.Setenv("SYSTEMD_NSPAWN_API_VFS_WRITABLE", "yes")
	c := bootFrom(t, root, "--capability=all", "--system-call-filter=keyctl add_key request_key bpf perf_event_open")
	c.run("sh", "-euc", `
		for group in $(awk '/ - cgroup/ {print $5}' /proc/self/mountinfo); do mount -o remount,bind,rw $group; done
		ln -s /dev/null /dev/kmsg`)
	return c
}

// bootFrom starts a machine from a root file system.
func bootFrom(t *testing.T, root string, options ...string) *container {
	t.Helper()
	name := fmt.Sprintf("%s%d-%d", namePrefix, os.Getpid(), containerCount.Add(1))
	c := &container{t: t, name: name, shared: t.TempDir()}
	copySelf(t, filepath.Join(c.shared, "driver"))
	copySelf(t, filepath.Join(c.shared, "k3s"))
	c.nspawn = exec.Command("/bin/sh", append([]string{
		"-c", enterCgroupScript, c.name, "systemd-nspawn", "--quiet", "--directory=" + root, "--boot", "--register=no",
		"--keep-unit", "--machine=" + c.name, "--private-network", "--console=pipe", "--bind=" + c.shared + ":/shared",
		// For the mesh interface, if the kernel has no WireGuard.
		"--bind=/dev/net/tun", "--capability=CAP_NET_ADMIN",
	}, options...)...)
	var console lockedBuffer
	c.nspawn.Stdout, c.nspawn.Stderr = &console, &console
	c.nspawn.WaitDelay = time.Second
	// If the test is killed, nspawn halts the container, which would survive a SIGKILL of nspawn. The next run removes the
	// empty cgroups.
	c.nspawn.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	// The signal is also sent when the starting thread exits (golang/go#27505), and inNetwork ends a thread with each call.
	runtime.LockOSThread()
	t.Cleanup(runtime.UnlockOSThread)
	removeStaleCgroups(t)
	require.NoError(t, c.nspawn.Start())
	t.Cleanup(func() {
		c.stop()
		if t.Failed() {
			t.Logf("console:\n%s", console.String())
		}
	})
	c.eventually(bootTimeout, "boot", func() bool {
		c.leader = systemdChildPID(c.nspawn.Process.Pid)
		if c.leader == 0 {
			return false
		}
		state, _ := c.try("systemctl", "is-system-running") // exits non-zero unless running
		return slices.Contains([]string{"running", "degraded"}, strings.TrimSpace(state))
	})
	return c
}

// rootfs returns the path of the rootfs, building it if necessary.
func rootfs(t *testing.T, system ...string) string {
	t.Helper()
	cmd := exec.Command("./prepare", system...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	require.NoError(t, err)
	return strings.TrimSpace(string(out))
}

func copySelf(t *testing.T, path string) {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)
	copyFile(t, self, path)
}

func copyFile(t *testing.T, from, to string) {
	t.Helper()
	in, err := os.Open(from)
	require.NoError(t, err)
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY, 0o755)
	require.NoError(t, err)
	_, err = io.Copy(out, in)
	require.NoError(t, errors.Join(err, out.Close()))
}

// try runs a command in the container and returns its output.
func (c *container) try(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "nsenter",
		append([]string{"-t", strconv.Itoa(c.leader), "-m", "-p", "-u", "-i", "-n", "--"}, args...)...)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "GORACE=atexit_sleep_ms=0", "HOME=/root"}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (c *container) run(args ...string) string {
	c.t.Helper()
	out, err := c.try(args...)
	require.NoError(c.t, err, "%q: %s", args, out)
	return out
}

// unitProperty returns a property of a unit.
func (c *container) unitProperty(unit, property string) string {
	c.t.Helper()
	return strings.TrimSpace(c.run("systemctl", "show", "--value", "-p", property, unit))
}

func (c *container) eventually(timeout time.Duration, what string, condition func() bool) {
	c.t.Helper()
	require.Eventually(c.t, condition, timeout, 50*time.Millisecond, what)
}

func (c *container) waitState(unit, state string) {
	c.t.Helper()
	c.eventually(waitTimeout, unit+" to be "+state, func() bool { return c.unitProperty(unit, "ActiveState") == state })
}

// stop shuts the container down and removes its cgroups. nspawn removes its own mounts.
func (c *container) stop() {
	if c.leader != 0 {
		_ = syscall.Kill(c.leader, syscall.Signal(0x26)) // SIGRTMIN+4: power off; the timer below is the fallback
	}
	timer := time.AfterFunc(stopTimeout, func() { _ = c.nspawn.Process.Kill() })
	defer timer.Stop()
	_ = c.nspawn.Wait() // the exit status is irrelevant
	c.leader = 0
	removeCgroups(c.t, c.name)
}

// removeStaleCgroups removes the cgroups of killed tests.
func removeStaleCgroups(t *testing.T) {
	t.Helper()
	for _, pattern := range []string{"/sys/fs/cgroup/" + namePrefix + "*", "/sys/fs/cgroup/*/" + namePrefix + "*"} {
		tops, err := filepath.Glob(pattern)
		require.NoError(t, err)
		for _, top := range tops {
			owner, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(top), namePrefix), "-")
			if _, err := os.Stat("/proc/" + owner); errors.Is(err, fs.ErrNotExist) {
				removeCgroups(t, filepath.Base(top))
			}
		}
	}
}

// removeCgroups removes a container's cgroups, children first.
func removeCgroups(t *testing.T, name string) {
	t.Helper()
	tops, err := filepath.Glob("/sys/fs/cgroup/*/" + name)
	require.NoError(t, err)
	for _, top := range append(tops, "/sys/fs/cgroup/"+name) {
		var dirs []string
		_ = filepath.WalkDir(top, func(path string, e fs.DirEntry, err error) error {
			if err == nil && e.IsDir() {
				dirs = append(dirs, path)
			}
			return nil
		})
		for _, dir := range slices.Backward(dirs) {
			// The last process is reaped shortly after nspawn exits.
			require.Eventually(t, func() bool {
				err := os.Remove(dir)
				return err == nil || errors.Is(err, fs.ErrNotExist)
			}, stopTimeout, 20*time.Millisecond, "%s to be removed", dir)
		}
	}
}

func systemdChildPID(parent int) int {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", parent, parent))
	if err != nil {
		return 0
	}
	for _, field := range strings.Fields(string(text)) {
		pid, err := strconv.Atoi(field)
		if err != nil {
			continue
		}
		if comm, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)); err == nil &&
			strings.TrimSpace(string(comm)) == "systemd" {
			return pid
		}
	}
	return 0
}

// lockedBuffer is a buffer that is safe for concurrent use.
type lockedBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
