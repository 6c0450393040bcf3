package os_test

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/e2e/internal/vm"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/grub"
	upgradeimage "github.com/muster-edge/muster/upgrade/image"
)

// maxBootedCopies limits the mid-upgrade disk copies that are booted. The test requires at least ten.
const maxBootedCopies = 12

// Package upgrade checks small disk copies after every step of an upgrade. This test boots copies of a real disk, taken
// after a subset of the steps that includes all renames.
func TestUpgrade_DiskBootsAfterInterruptedSteps(t *testing.T) {
	t.Parallel()
	v2 := bareSystem.push(t, "v2")
	dir, err := os.MkdirTemp(workDir, "copies-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	disk := filepath.Join(dir, "disk.raw")
	require.NoError(t, vm.Flatten(t.Context(), formedDisk(t, bareSystem), disk))

	var copies []diskCopy
	upgradeDisk(t, disk, v2, func(step string, nth int) {
		// Sample the many similar chunk writes, and skip the first two steps, which write nothing bootable.
		early := step == "remove stale transition" || step == "allocate slot"
		if early || strings.HasPrefix(step, "write") && nth%200 != 1 || len(copies) == maxBootedCopies {
			return
		}
		c := diskCopy{
			step: fmt.Sprintf("%s %d", step, nth), disk: filepath.Join(dir, fmt.Sprintf("copy%d.raw", len(copies))),
		}
		require.NoError(t, vm.CopyDisk(t.Context(), disk, c.disk))
		copies = append(copies, c)
	})
	require.GreaterOrEqual(t, len(copies), 10)
	for _, c := range copies {
		t.Run(strings.ReplaceAll(c.step, " ", "-"), func(t *testing.T) {
			parallel(t)
			t.Cleanup(func() { require.NoError(t, os.Remove(c.disk)) })
			disk := newOverlay(t, c.disk)
			intact := intactSlots(t, disk)
			m := startMachine(t, vm.Options{Disk: disk})
			m.waitReady()
			s := m.state()
			t.Logf("%s: %s boots %s, whole are %v", c.step, s.Booted, m.version(), intact)
			require.Contains(t, intact, s.Booted)
			require.Empty(t, s.Quarantined)
		})
	}
}

type diskCopy struct{ step, disk string }

// upgradeDisk upgrades a disk from the host, as the running machine would. It calls afterStep after each durable step,
// with the number of times that step has run.
func upgradeDisk(t *testing.T, disk string, to pushedImage, afterStep func(step string, nth int)) {
	t.Helper()
	loop, detach := attachLoop(t, disk)
	defer detach()
	dir := t.TempDir()
	m := &upgrade.Machine{
		Root: "/", OEM: filepath.Join(dir, "oem"), Run: filepath.Join(dir, "run"),
		RecoveryDevice: loop + "p4", StateDevice: loop + "p5", PersistentDevice: loop + "p6",
	}
	require.NoError(t, os.Mkdir(m.OEM, 0o755))
	require.NoError(t, os.Mkdir(m.Run, 0o755))
	require.NoError(t, unix.Mount(loop+"p3", m.OEM, "ext4", 0, ""))
	defer func() { require.NoError(t, unix.Unmount(m.OEM, 0)) }()
	env, err := grub.ReadEnv(filepath.Join(m.OEM, "grubenv"))
	require.NoError(t, err)
	require.Len(t, env.Good, 1)
	boot, err := json.Marshal(upgrade.Boot{Slot: upgrade.Active, Image: env.Good[0], StateDevice: m.StateDevice})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(m.Run, "boot.json"), boot, 0o600))

	registry := httptest.NewServer(testRegistry.handler)
	defer registry.Close()
	source, err := upgradeimage.Parse(to.refAt(registry.Listener.Addr().String()))
	require.NoError(t, err)
	img, err := source.Open(t.Context(), upgradeimage.Options{Insecure: true, Cache: filepath.Join(dir, "cache")})
	require.NoError(t, err)
	defer img.Close()
	seen := map[string]int{}
	done, err := m.Upgrade(t.Context(), img, upgrade.Options{Step: func(step string) {
		seen[step]++
		afterStep(step, seen[step])
	}})
	require.NoError(t, err)
	require.Equal(t, to.id, done.ID)
}

// intactSlots returns which of active and passive, in that order, pass verification on a powered-off disk. It reads a
// copy on the host, because mounting writes to the disk and hashing takes almost a minute under emulation.
func intactSlots(t *testing.T, disk string) (intact []string) {
	t.Helper()
	raw := disk + ".raw"
	defer os.Remove(raw)
	require.NoError(t, vm.Flatten(t.Context(), disk, raw))
	loop, detach := attachLoop(t, raw)
	defer detach()
	dir := t.TempDir()
	require.NoError(t, unix.Mount(loop+"p5", dir, "ext4", 0, ""))
	defer func() { require.NoError(t, unix.Unmount(dir, 0)) }()
	for _, slot := range []string{upgrade.Active, upgrade.Passive} {
		if err := upgrade.VerifySlot(t.Context(), filepath.Join(dir, upgrade.SlotFile(slot))); err != nil {
			t.Logf("%s: %v", slot, err)
			continue
		}
		intact = append(intact, slot)
	}
	return intact
}

// attachLoop exposes a raw disk's partitions as loop + "p1" and so on, until detach is called.
func attachLoop(t *testing.T, disk string) (loop string, detach func()) {
	t.Helper()
	loop = runCommand(t, "losetup", "-f", "--show", disk)
	// A killed run leaves stale partitions on the loop device.
	runCommand(t, "partx", "-d", "--nr", "1:128", loop)
	runCommand(t, "partx", "-a", loop) // the host kernel may not parse partition tables
	return loop, func() {
		runCommand(t, "partx", "-d", loop)
		runCommand(t, "losetup", "-d", loop)
	}
}

func runCommand(t testing.TB, name string, args ...string) string {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	require.NoError(t, err, "%s %v: %s", name, args, out)
	return strings.TrimSpace(string(out))
}
