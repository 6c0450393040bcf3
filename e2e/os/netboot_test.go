package os_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// An empty machine PXE-boots and becomes a node unattended. On its next PXE boot it gets no offer and boots from disk.
func TestNetboot_InstallsEmptyMachine(t *testing.T) {
	parallel(t)
	server := newNetbootServer(t, bareSystem, siteConfig(t, 1, false))
	server.serve(1)
	opts := server.machineOptions("cn", emptyDisk(t))
	m := startMachine(t, opts)
	server.wait()
	m.waitReady()
	requireLayoutAndVersion(t, m, "v1")
	node := m.status().ID
	m.powerOff()

	stop := server.serve(1)
	opts.MAC, opts.BootOrder = m.MAC(), "nc"
	m = startMachine(t, opts)
	m.waitReady()
	require.Equal(t, node, m.status().ID)
	stop()
	require.Contains(t, server.output(), "already installed, so it boots from its disk")
}

// emptyDisk returns a blank disk, sized for an image without K3s.
func emptyDisk(t testing.TB) string {
	t.Helper()
	disk := filepath.Join(t.TempDir(), "empty.qcow2")
	require.NoError(t, vm.NewDisk(t.Context(), disk, 10<<10))
	return disk
}

// netbootServer runs `muster deploy netboot` on the machines' network.
type netbootServer struct {
	t       *testing.T
	network *vm.Network
	system  system
	dir     string
	cmd     *exec.Cmd
}

// newNetbootServer prepares a server that installs sys with config on emulated machines.
func newNetbootServer(t *testing.T, sys system, config string) *netbootServer {
	t.Helper()
	dir, err := os.MkdirTemp(workDir, "netboot-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	s := &netbootServer{t: t, network: newNetwork(t), system: sys, dir: dir}
	require.NoError(t, os.WriteFile(s.path("site.yaml"), []byte(withEmulatedCmdline(config)), 0o600))
	return s
}

// withEmulatedCmdline adds the kernel arguments for emulation to the installed system's configuration.
func withEmulatedCmdline(config string) string {
	return strings.Replace(config, "\ninstall:\n",
		"\ninstall:\n  grub_options: {extra_cmdline: \""+emulatedCmdline+"\"}\n", 1)
}

func (s *netbootServer) path(name string) string { return filepath.Join(s.dir, name) }

// serve starts the server for the given number of machines and returns when it is ready. stop kills it, like a power
// loss.
func (s *netbootServer) serve(machines int) (stop func()) {
	s.t.Helper()
	muster, err := musterBinary()
	require.NoError(s.t, err)
	log, err := os.Create(s.path("log"))
	require.NoError(s.t, err)
	defer log.Close()
	result, err := os.Create(s.path("result.json"))
	require.NoError(s.t, err)
	defer result.Close()
	ctx, cancel := context.WithCancel(s.t.Context())
	s.t.Cleanup(cancel)
	server := s.network.Command(ctx, muster, "deploy", "netboot", "ocifile:"+s.system.image(s.t).layout,
		"--platform", "linux/"+string(s.system.arch), "--config", s.path("site.yaml"), "--max", strconv.Itoa(machines), "--for", "2h", "--state-dir", s.path("state"),
		"--output", "json")
	server.Stdout, server.Stderr = result, log
	require.NoError(s.t, server.Start())
	s.cmd = server
	require.Eventually(s.t, func() bool { return strings.Contains(s.output(), "power them on") }, 5*time.Minute,
		time.Second/5)
	return func() {
		cancel()
		_ = server.Wait() // it was killed
	}
}

// output returns the server's log.
func (s *netbootServer) output() string {
	text, err := os.ReadFile(s.path("log"))
	require.NoError(s.t, err)
	return string(text)
}

// wait waits until all admitted machines have joined.
func (s *netbootServer) wait() {
	s.t.Helper()
	err := s.cmd.Wait()
	s.t.Log(s.output())
	require.NoError(s.t, err, "the machines have joined their site")
}

// machineOptions describes a machine on the server's network, with enough memory to hold the live system.
func (s *netbootServer) machineOptions(order, disk string) vm.Options {
	return vm.Options{
		Disk: disk, Network: s.network, MemoryMiB: 2048, BootOrder: order, Arch: s.system.arch,
	}
}
