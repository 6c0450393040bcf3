package os_test

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// libvirtHost is a host with a private libvirt and a new user. Its processes end with the test.
type libvirtHost struct {
	t          *testing.T
	net        *vm.Network
	dir, logs  string
	binary     string   // muster
	namespaces []string // nsenter's arguments
}

func startLibvirtHost(t *testing.T) *libvirtHost {
	t.Helper()
	runCommand(t, repoRoot+"/e2e/os/prepare", "libvirt")
	binary, err := musterBinary()
	require.NoError(t, err)
	dir, err := os.MkdirTemp(workDir, "libvirt-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	h := &libvirtHost{t: t, net: newNetwork(t), dir: dir, binary: binary}
	h.logs, err = filepath.Abs(filepath.Join(cmp.Or(os.Getenv("MUSTER_VM_LOGS"), dir), testName(t)))
	require.NoError(t, err)
	h.net.StopDHCP() // libvirt needs the port

	daemon := h.net.Command(t.Context(), "unshare", "--mount", "--propagation", "slave", "--pid", "--fork",
		"--kill-child", "--mount-proc", repoRoot+"/e2e/os/libvirt", dir, h.logs)
	daemon.Stderr = os.Stderr
	ready, err := daemon.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, daemon.Start())
	t.Cleanup(func() { _ = daemon.Wait() }) // it was killed
	_, err = bufio.NewReader(ready).ReadString('\n')
	require.NoError(t, err, "start libvirtd")
	ns := fmt.Sprintf("/proc/%d/ns/", daemon.Process.Pid)
	h.namespaces = []string{"--mount=" + ns + "mnt", "--net=" + ns + "net", "--pid=" + ns + "pid_for_children"}
	t.Logf("to enter the host: XDG_CONFIG_HOME=%s nsenter %s", dir, strings.Join(h.namespaces, " "))
	return h
}

// stream runs a command on the host.
func (h *libvirtHost) stream(timeout time.Duration, stdout, stderr io.Writer, args ...string) error {
	ctx, cancel := context.WithTimeout(h.t.Context(), timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "nsenter", slices.Concat(h.namespaces, args)...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + h.dir, "XDG_CONFIG_HOME=" + h.dir, "TMPDIR=" + h.dir}
	cmd.Stdout = stdout
	cmd.Stderr = stderr
	cmd.WaitDelay = time.Second
	return cmd.Run()
}

// try returns the output of a short command.
func (h *libvirtHost) try(args ...string) (string, error) {
	var stdout, stderr bytes.Buffer
	err := h.stream(shellTimeout, &stdout, &stderr, args...)
	if err != nil {
		err = fmt.Errorf("%v: %w: %s", args, err, &stderr)
	}
	return strings.TrimSpace(stdout.String()), err
}

// follow runs a long command that must succeed, and logs its output.
func (h *libvirtHost) follow(args ...string) {
	h.t.Helper()
	require.NoError(h.t, h.stream(time.Hour, h.t.Output(), h.t.Output(), args...), args)
}

// retry repeats a command until it succeeds, as a user would during a failover, and returns its output.
func (h *libvirtHost) retry(args ...string) (out string) {
	h.t.Helper()
	h.eventually(func() (err error) {
		out, err = h.try(args...)
		return err
	})
	return out
}

func (h *libvirtHost) eventually(attempt func() error) {
	h.t.Helper()
	deadline := time.Now().Add(readyTimeout)
	for err := attempt(); err != nil; err = attempt() {
		require.True(h.t, time.Now().Before(deadline), "after %s: %v", readyTimeout, err)
		h.t.Log("retrying:", err)
		time.Sleep(5 * pollInterval)
	}
}

func (h *libvirtHost) virsh(args ...string) string {
	h.t.Helper()
	out, err := h.try(append([]string{"virsh", "--quiet"}, args...)...)
	require.NoError(h.t, err)
	return out
}

// onSite returns the command line that runs muster against the site.
func (h *libvirtHost) onSite(args ...string) []string {
	return append([]string{h.binary, "--site", "libvirt"}, args...)
}

func (h *libvirtHost) getJSON(into any, args ...string) {
	h.t.Helper()
	require.NoError(h.t, json.Unmarshal([]byte(h.retry(append(h.onSite(args...), "-o", "json")...)), into))
}

// deployCommand returns the command line that creates the site, or starts its machines, and waits until it is healthy.
func (h *libvirtHost) deployCommand(image, config string, flags ...string) []string {
	h.t.Helper()
	file := filepath.Join(h.dir, "site.yaml")
	require.NoError(h.t, os.WriteFile(file, []byte("#cloud-config\n"+config), 0o600))
	return append([]string{h.binary, "deploy", "libvirt", image, "--config", file, "--logs", h.logs}, flags...)
}

// removeSite checks that --down leaves nothing of the site, and keeps a user's machine with a similar name.
func (h *libvirtHost) removeSite() {
	h.t.Helper()
	const other = `<domain type='qemu'><name>libvirt-9</name><memory>65536</memory><os><type>hvm</type></os></domain>`
	file := filepath.Join(h.dir, "other.xml")
	require.NoError(h.t, os.WriteFile(file, []byte(other), 0o600))
	h.virsh("define", file)
	h.follow(h.binary, "deploy", "libvirt", "--down", "--yes")
	assert.Equal(h.t, "libvirt-9", h.virsh("list", "--all", "--name"))
	assert.Empty(h.t, h.virsh("net-list", "--all", "--name"))
	assert.Empty(h.t, h.virsh("pool-list", "--all", "--name"))
	assert.NoDirExists(h.t, filepath.Join(h.dir, "libvirt/images/muster-libvirt"))
	assert.Empty(h.t, runCommand(h.t, "find", filepath.Join(h.dir, "muster"), "-name", "libvirt*"))
}

// dumpOnFailure must be deferred, because the machines are gone when the test's clean-up runs.
func (h *libvirtHost) dumpOnFailure() {
	if !h.t.Failed() {
		return
	}
	for _, command := range []string{"why", "nodes", "rollout status", "logs events"} {
		out, err := h.try(h.onSite(strings.Fields(command)...)...)
		h.t.Logf("muster %s: %v\n%s", command, err, out)
	}
}
