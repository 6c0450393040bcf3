package os_test

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/grub"
)

// requireFallback waits until the machine has rolled back to the old version in the passive slot. The failed image must
// be quarantined once the old one passes its health check.
func requireFallback(t *testing.T, m *machine, old string, failed pushedImage, reasons ...condition.Code) {
	t.Helper()
	m.waitBooted("passive", fallbackTimeout)
	m.waitReady()
	requireQuarantined(t, m, old, failed, reasons...)
}

// requireQuarantined is like requireFallback, for a machine that is already running its old slot again.
func requireQuarantined(t *testing.T, m *machine, old string, failed pushedImage, reasons ...condition.Code) {
	t.Helper()
	require.Equal(t, old, m.version())
	// Polling `muster os status` would starve an emulated machine of CPU.
	m.eventually(readyTimeout, "the quarantine", func() bool {
		_, err := m.try("grep -q '" + upgrade.OutcomeFellBack + "' /oem/muster/upgrade.json")
		return err == nil
	})
	s := m.state()
	require.Equal(t, "passive", s.Booted)
	require.Len(t, s.Quarantined, 1)
	require.Contains(t, string(s.Quarantined[0]), failed.id)
	require.Contains(t, reasons, s.FallbackReason.Code)
	require.Equal(t, "fell back", s.LastUpgrade["outcome"])
	// The quarantined image is not tried again.
	m.waitDHCP()
	_, err := m.try(upgradeCommand(failed))
	var exit *vm.ExitError
	require.ErrorAs(t, err, &exit)
	require.Equal(t, 4, exit.Code, exit.Output)
	require.Contains(t, exit.Output, "quarantine")
}

// startUpgraded boots a v1 machine that was just upgraded to p. The upgrade runs on the host, because it takes minutes
// under emulation; other tests cover it in the guest.
func startUpgraded(t *testing.T, p pushedImage) *machine {
	t.Helper()
	return startMachine(t, vm.Options{Disk: newOverlay(t, upgradedDisk(t, p))})
}

func upgradedDisk(t *testing.T, p pushedImage) string {
	t.Helper()
	dir, err := os.MkdirTemp(workDir, "upgraded-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	disk := filepath.Join(dir, "disk.raw")
	require.NoError(t, vm.Flatten(t.Context(), formedDisk(t, bareSystem), disk))
	upgradeDisk(t, disk, p, func(string, int) {})
	return disk
}

func TestFallback_SkipsCorruptKernel(t *testing.T) {
	parallel(t)
	v2 := bareSystem.push(t, "v2")
	disk := upgradedDisk(t, v2)
	// Corrupt the kernel in the active slot only.
	loop, detach := attachLoop(t, disk)
	volume, slot := t.TempDir(), t.TempDir()
	runCommand(t, "mount", loop+"p5", volume)
	runCommand(t, "mount", "-o", "loop", filepath.Join(volume, upgrade.SlotFile(upgrade.Active)), slot)
	runCommand(t, "dd", "if=/dev/zero", "of="+slot+"/boot/vmlinuz", "bs=1", "count=16", "seek=5000000", "conv=notrunc",
		"status=none")
	runCommand(t, "umount", slot, volume)
	detach()

	m := startMachine(t, vm.Options{Disk: newOverlay(t, disk)})
	m.waitBooted("passive", fallbackTimeout)
	require.Equal(t, 1, m.Boots(), "GRUB sees it before it boots anything")
	m.waitReady()
	require.Equal(t, "v1", m.version())
	m.eventually(readyTimeout, "the reason", func() bool {
		var s state
		return m.tryJSON("os status", &s) && s.FallbackReason.Code == condition.SlotHashMismatch
	})
	// The disk is at fault, not the image, so the image can be reinstalled.
	require.Empty(t, m.state().Quarantined)
	m.upgrade(v2)
	require.Equal(t, v2.digest(), m.state().Slots["active"].Digest)
}

func TestFallback_RollsBackUnbootableKernel(t *testing.T) {
	parallel(t)
	bad := bareSystem.push(t, "v2-bad-kernel", "bad-kernel")
	requireFallback(t, startUpgraded(t, bad), "v1", bad, condition.KernelNotBootable)
}

func TestFallback_RollsBackWhenInitHangs(t *testing.T) {
	parallel(t)
	requireFailedAssessment(t, "hang", "variant hang")
}

func TestFallback_RollsBackFromEmergencyMode(t *testing.T) {
	parallel(t)
	requireFailedAssessment(t, "emergency", "emergency.target|emergency mode")
}

// An image that is marked good gets no further health check, so the boot loader must detect that it no longer boots.
func TestFallback_LeavesGoodSlotThatStopsBooting(t *testing.T) {
	parallel(t)
	dir, err := os.MkdirTemp(workDir, "rotten-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	disk := filepath.Join(dir, "disk.raw")
	require.NoError(t, vm.Flatten(t.Context(), formedDisk(t, bareSystem), disk))
	loop, detach := attachLoop(t, disk)
	at, slot := t.TempDir(), t.TempDir()
	runCommand(t, "mount", loop+"p5", at)
	runCommand(t, "mount", "-o", "loop", filepath.Join(at, upgrade.SlotFile(upgrade.Active)), slot)
	runCommand(t, "truncate", "-s", "100", slot+"/usr/lib/systemd/systemd")
	runCommand(t, "umount", slot, at)
	runCommand(t, "mount", loop+"p3", at)
	env, err := grub.ReadEnv(at + "/grubenv")
	require.NoError(t, err)
	env.Active = grub.Trial{ID: env.Good[0], Tries: grub.GoodTries - 2} // skip to the last two attempts
	require.NoError(t, env.Write(at+"/grubenv"))
	runCommand(t, "umount", at)
	detach()

	m := startMachine(t, vm.Options{Disk: newOverlay(t, disk)})
	m.waitBooted("passive", fallbackTimeout)
	require.Equal(t, 3, m.Boots())
	m.waitReady()
	m.eventually(readyTimeout, "the reason", func() bool {
		var s state
		return m.tryJSON("os status", &s) && s.FallbackReason.Code == condition.GoodImageNotBooting
	})
	require.Empty(t, m.state().Quarantined)
}

func TestFallback_RollsBackWhenAgentIsDead(t *testing.T) {
	parallel(t)
	bad := bareSystem.push(t, "v2-agent-dead", "agent-dead")
	requireFallback(t, startUpgraded(t, bad), "v1", bad, condition.AgentUnresponsive, condition.AgentCrashLooping)
}

// requireFailedAssessment boots a variant that prints line on the console and never starts the agent.
func requireFailedAssessment(t *testing.T, variant, line string) {
	t.Helper()
	bad := bareSystem.push(t, "v2-"+variant, variant)
	m := startUpgraded(t, bad)
	ctx, cancel := context.WithTimeout(t.Context(), bootTimeout)
	defer cancel()
	_, err := m.WaitFor(ctx, regexp.MustCompile(line))
	require.NoError(t, err)
	requireFallback(t, m, "v1", bad, condition.BootAttemptsExhausted, condition.AgentUnresponsive)
}

func TestRecovery_BootsWhenBothSlotsAreDestroyed(t *testing.T) {
	parallel(t)
	m := startFormed(t, vm.Options{})
	// Destroy the slots' file system and their boot loader metadata.
	m.sh("dd if=/dev/zero of=/dev/vda5 bs=1M count=16 conv=fsync status=none")
	// The running system has lost its root file system too.
	m.PowerCut()
	m.powerOn()
	m.waitBooted("recovery", fallbackTimeout)
	require.Equal(t, "recovery", m.sh("ls /run/cos | sed -n 's/_mode$//p'"))
	require.Equal(t, "v1", m.version())
	s := m.state()
	require.Equal(t, "recovery", s.Booted)
	require.NotEmpty(t, s.FallbackReason)

	// Repair the machine from recovery.
	v2 := bareSystem.push(t, "v2")
	m.upgrade(v2)
	m.reboot()
	m.waitBooted("active", fallbackTimeout)
	m.waitReady()
	require.Equal(t, "v2", m.version())
}
