package os_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// Covers Debian with its three network managers and its hardware kernel, and the file layouts of Rocky and openSUSE.
// The first machine forms a site and the others join one at a time. The results are in docs/guides/os-image.md.
func TestLongAdopt_ThirdPartyRootfsBecomesNode(t *testing.T) {
	parallel(t)
	network, token := newNetwork(t), newToken(t)
	var first *machine
	for _, system := range []foreignSystem{
		{"bookworm", "networkd", "debian"},
		{"bookworm", "networkmanager", "debian"},
		{"bookworm", "ifupdown", "debian"},
		{"trixie", "networkd", "debian"},
		{"trixie", "networkmanager", "debian"},
		{"trixie", "ifupdown", "debian"},
		{"trixie", "networkmanager", "rocky"},
		{"trixie", "networkd", "opensuse"},
	} {
		joined := t.Run(system.name(), func(subtest *testing.T) {
			owner := subtest
			if first == nil {
				owner = t // the others join it
			}
			mode := "minimum_nodes: 1"
			if first != nil {
				mode = "join_only: true"
			}
			config := fmt.Sprintf(
				"#cloud-config\np2p:\n  network_token: %s\n  %s\n  disable_dht: true\nk3s:\n  enabled: false\n",
				token, mode)
			disk := newOverlay(owner, system.disk(owner, config))
			start := time.Now()
			m := startMachine(owner, vm.Options{Name: system.name(), Disk: disk, Network: network}).withT(subtest)
			m.waitReady()
			m.waitGood()
			subtest.Logf("a good node after %s", time.Since(start).Round(time.Second))
			if first == nil {
				first = m.withT(t)
			}
			requireMeshSurvivesNetworkRestart(m, first, system.manager)
			require.Regexp(subtest, "\nInitiatorName=iqn.2016-04.com.open-iscsi:[0-9a-f]{12}$", m.sh("cat /"+initiatorName),
				"all machines would be one to a NAS")
			m.sh("systemctl start ssh && ssh-keyscan -T 60 localhost | grep ssh-ed25519")
			require.Empty(subtest, m.sh("cat /etc/hostname"), "the image has the name of the build host")
		})
		if !joined && first == nil {
			return
		}
	}
}

// foreignSystem describes a rootfs built by e2e/os/foreign.
type foreignSystem struct{ release, manager, distro string }

func (s foreignSystem) name() string { return s.release + "-" + s.manager + "-" + s.distro }

// requireMeshSurvivesNetworkRestart pings the first machine over the mesh after restarting m's network manager.
func requireMeshSurvivesNetworkRestart(m, first *machine, manager string) {
	m.t.Helper()
	site := first.status()
	require.Equal(m.t, site.Site, m.status().Site)
	unit, managed := "networking", "echo unmanaged"
	switch manager {
	case "networkd":
		unit, managed = "systemd-networkd", "networkctl --no-legend list muster0"
	case "networkmanager":
		unit, managed = "NetworkManager", "nmcli -g GENERAL.STATE device show muster0"
	}
	m.sh("systemctl restart " + unit)
	m.eventually(shellTimeout, "a ping to be answered", func() bool {
		_, err := m.try("ping -q -c 1 -W 5 " + site.Address)
		return err == nil
	})
	require.Contains(m.t, m.sh(managed), "unmanaged")
}

// initiatorName is the file that open-iscsi generates at installation.
const initiatorName = "etc/iscsi/initiatorname.iscsi"

// disk builds a disk from a rootfs prepared as docs/guides/os-image.md describes.
func (s foreignSystem) disk(t *testing.T, config string) string {
	t.Helper()
	muster, err := musterBinary()
	require.NoError(t, err)
	rootfs := filepath.Join(workDir, s.name())
	t.Cleanup(func() { _ = os.RemoveAll(rootfs) })
	run := func(name string, args ...string) string {
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Stdin = strings.NewReader(config)
		var stderr bytes.Buffer
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		require.NoError(t, err, "%s%s", out, stderr.Bytes())
		return string(out)
	}
	run(repoRoot+"/e2e/os/foreign", s.release, s.manager, rootfs, s.distro)
	require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(rootfs, initiatorName)), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(rootfs, initiatorName), []byte("InitiatorName=iqn.1993-08.org.debian:01:187b\n"), 0o600))
	stderr, err := exec.CommandContext(t.Context(), muster, "image", "check", "dir:"+rootfs).CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(stderr), "/usr/lib/muster/adopt")
	require.Contains(t, string(stderr), "/etc/ssh/ssh_host_ed25519_key: is an identity")
	warnings, err := exec.CommandContext(t.Context(), bareSystem.image(t).root+"/usr/lib/muster/adopt", rootfs, "v1").CombinedOutput()
	require.NoError(t, err, "%s", warnings)
	run(repoRoot+"/deploy/os/variants/test", rootfs)
	if s.manager == "ifupdown" { // its configuration names eth0
		require.Contains(t, string(warnings), "add net.ifnames=0 to /usr/lib/muster/cmdline")
		run("sh", "-c", "echo net.ifnames=0 >>"+rootfs+"/usr/lib/muster/cmdline")
	}
	require.Equal(t, "dir:"+rootfs+": passed\n", run(muster, "image", "check", "dir:"+rootfs))
	path := rootfs + ".raw"
	t.Cleanup(func() { _ = os.Remove(path) })
	run(muster, "deploy", "disk", "dir:"+rootfs, "--config", "-", "--size", "12G", "--cmdline", emulatedCmdline,
		"--out", path)
	return path
}
