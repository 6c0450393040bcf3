package os_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/deploy/smoketest"
	"github.com/muster-edge/muster/e2e/internal/vm"
)

// One boot, to check a change of the image. The other tests install the machine first.
func TestARM64_BootsFromDisk(t *testing.T) {
	parallel(t)
	disk := newOverlay(t, armSystem.disk(t, testName(t), siteConfig(t, 1, false)))
	m := startMachine(t, vm.Options{Disk: disk, Arch: smoketest.ARM64})
	requireDrivers(t, m, "virtio_blk", "virtio_net")
	requireLayout(t, m)
	require.Equal(t, "aarch64", m.sh("uname -m"))
	require.Empty(t, m.sh("systemctl --failed --no-legend"))
}

// arm64 machines and their image build are always emulated and slow, so one test covers the rest: installation from
// an ISO, joining, a mixed-architecture rollout, rollback and recovery.
func TestARM64_InstallsAndUpgradesInMixedSite(t *testing.T) {
	t.Parallel()
	acquireCapacity(t, 2)
	network := newNetwork(t)
	master := startFormed(t, vm.Options{Name: testName(t) + "-amd64", Network: network})
	config := strings.Replace(master.sh("cat /oem/90_custom.yaml"), "minimum_nodes: 1", "join_only: true", 1)
	opts := vm.Options{
		Name: testName(t) + "-arm64", Arch: smoketest.ARM64, Network: network, Disk: emptyDisk(t), CD: armSystem.installerISO(t, config),
	}
	m := startMachine(t, opts)
	m.waitConsole(installTimeout, "Muster is installed on")
	m.waitBooted("active", bootTimeout)
	m.waitReady()
	m.waitGood()
	requireLayout(t, m)
	require.Equal(t, "aarch64", m.sh("uname -m"))
	require.Contains(t, m.sh("ip -d link show type wireguard"), "wireguard", "the kernel's device")
	require.Equal(t, master.status().Site, m.status().Site)
	identity := m.identity()

	require.Equal(t, "done", master.rollOut(pushIndex(t, "both:v2", armSystem.push(t, "v2"), bareSystem.push(t, "v2"))))
	require.Equal(t, "v2", m.version())
	require.Equal(t, "v2", master.version())
	require.Equal(t, identity, m.identity())

	// The arm64 canary fails, so the healthy amd64 image is never tried.
	boots := master.Boots()
	bad := pushIndex(t, "both:v3-bad-kernel", armSystem.push(t, "v3-bad-kernel", "bad-kernel"), bareSystem.push(t, "v3-bad-kernel"))
	requireRolloutHalts(t, master, []*machine{m}, bad, condition.KernelNotBootable)
	require.Equal(t, boots, master.Boots())

	// Destroy both slots and their boot loader metadata, and remove the ISO.
	m.sh("dd if=/dev/zero of=/dev/vda5 bs=1M count=16 conv=fsync status=none")
	m.PowerCut()
	opts.CD, opts.MAC = "", m.MAC()
	m = startMachine(t, opts)
	m.waitBooted("recovery", fallbackTimeout)
	require.Equal(t, "v1", m.version())
}

// The firmware loads iPXE from the image, because the server's Debian installation has no arm64 build of it.
func TestZeroTouch_ARM64InstallsByPXE(t *testing.T) {
	parallel(t)
	server := newNetbootServer(t, armSystem, siteConfig(t, 1, false))
	server.serve(1)
	m := startMachine(t, server.machineOptions("cn", emptyDisk(t)))
	server.wait()
	m.waitReady()
	requireLayoutAndVersion(t, m, "v1")
	require.Equal(t, "aarch64", m.sh("uname -m"))
}
