package deploy

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade"
)

func alwaysConfirm(Plan) (bool, error) { return true, nil }

// blockDevice returns a loop device backed by a sparse file.
func blockDevice(t *testing.T, backing string, size int64) string {
	t.Helper()
	systemtest.Needs(t, "root")
	if size > 0 {
		require.NoError(t, createSparseFile(backing, size))
	}
	device := strings.TrimSpace(runTool(t, "losetup", "-f", "--show", backing))
	t.Cleanup(func() { runTool(t, "losetup", "-d", device) })
	return device
}

func TestInstall_InterruptedDiskIsUnbootableAndRetryable(t *testing.T) {
	img, dir := newFakeImage(t), t.TempDir()
	backing := filepath.Join(dir, "disk")
	device := blockDevice(t, backing, minDiskSize(upgrade.SlotSize(img.Bytes()), Sizes{})+100*mib)
	o := InstallOptions{Device: device, Firmware: FirmwareBoth, Confirm: alwaysConfirm}
	_, err := install(t.Context(), o, img)
	require.NoError(t, err)

	// Install over the first system, which must not boot while the new one is incomplete. The backing file shows what
	// has been synced, excluding the device's cache.
	size, cuts, complete := minDiskSize(upgrade.SlotSize(img.Bytes()), Sizes{})+100*mib, 0, false
	copies := map[string]string{}
	o.Step = func(name string) {
		cuts++
		complete = complete || name == "table"
		f, err := os.Open(backing)
		require.NoError(t, err)
		first, last := make([]byte, 4*sectorSize), make([]byte, sectorSize)
		_, err = f.ReadAt(first, 0)
		require.NoError(t, err)
		_, err = f.ReadAt(last, size-sectorSize)
		require.NoError(t, err)
		require.NoError(t, f.Close())
		require.Equal(t, complete, string(first[512:520]) == "EFI PART", name)
		require.Equal(t, complete, string(last[:8]) == "EFI PART", name)
		require.Equal(t, name != "boot sector", isUnfinished(first), name)
		// UEFI, GRUB and the kernel ignore the tables without the protective MBR entry.
		require.Equal(t, name == "boot sector", first[446+4] == 0xee, name)
		copies[name] = filepath.Join(dir, strings.ReplaceAll(name, " ", "-"))
		runTool(t, "cp", "--sparse=always", backing, copies[name])
	}
	_, err = install(t.Context(), o, img)
	require.NoError(t, err)
	require.Equal(t, 12, cuts)
	parts, err := planLayout(size, upgrade.SlotSize(img.Bytes()), Sizes{})
	require.NoError(t, err)
	for name, path := range copies {
		holds, installed := probeContents(path, size)
		require.Equal(t, name == "boot sector", installed, name)
		require.Equal(t, name == "boot sector", len(holds) > 0, "the disk rule takes a disk that was cut off: %s", name)
		require.Equal(t, name == "boot sector",
			strings.Contains(runTool(t, "grub-fstest", "-r", "loop0,gpt5", path, "ls", "/"), "grub2"),
			"the menu of a medium starts the disk or installs: %s", name)
		if name == "table" { // some firmware boots it anyway, and then it holds user data
			started := filepath.Join(dir, "started")
			runTool(t, "cp", "--sparse=always", path, started)
			device, at := blockDevice(t, started, 0), t.TempDir()
			offset := fmt.Sprintf("loop,offset=%d,sizelimit=%d", parts[partPersistent].Start, parts[partPersistent].Size)
			runTool(t, "mount", "-o", offset, device, at)
			require.NoError(t, unix.Unmount(at, 0))
			_, installed = probeContents(device, size)
			require.True(t, installed)

			encrypted := filepath.Join(dir, "encrypted")
			runTool(t, "cp", "--sparse=always", path, encrypted)
			require.NoError(t, updateFile(encrypted, func(f *os.File) error {
				return writeSync(f, []byte("LUKS\xba\xbe"), parts[partPersistent].Start)
			}))
			_, installed = probeContents(encrypted, size)
			require.True(t, installed)
		}
		if name == "table" || name == "boot sector" {
			runTool(t, "e2fsck", "-fn", extractPartition(t, path, parts[partState]))
			runTool(t, "e2fsck", "-fn", extractPartition(t, path, parts[partPersistent]))
			require.Contains(t, runTool(t, "mdir", "-i", extractPartition(t, path, parts[partEFI]), "::/EFI/BOOT"), "BOOTX64  EFI")
			requireWholeSlots(t, extractPartition(t, path, parts[partState]), upgrade.Active, upgrade.Passive)
			requireWholeSlots(t, extractPartition(t, path, parts[partRecovery]), upgrade.Recovery)
		}
		_, err = install(t.Context(),
			InstallOptions{Device: blockDevice(t, path, 0), Firmware: FirmwareBoth, Confirm: alwaysConfirm}, img)
		require.NoError(t, err, "again after a cut at %s", name)
		require.Contains(t, runTool(t, "sgdisk", "-v", path), "No problems found")
		requireWholeSlots(t, extractPartition(t, path, parts[partState]), upgrade.Active, upgrade.Passive)
	}
}

// syncHookFile calls onSync whenever writes have become durable.
type syncHookFile struct {
	*os.File
	onSync func()
}

func (c syncHookFile) Sync() error {
	err := c.File.Sync()
	c.onSync()
	return err
}

// A previously booted Muster installation is either intact or treated as empty, so the installer can resume unattended.
func TestWipeSignatures_MarksDiskEmptyWithFirstWrite(t *testing.T) {
	path, size := filepath.Join(t.TempDir(), "disk"), minDiskSize(0, Sizes{})
	require.NoError(t, createSparseFile(path, size))
	w := writer{disk: path, size: size, parts: minLayout(0, Sizes{})}
	first := make([]byte, sectorSize)
	require.NoError(t, w.writeTable(upgrade.Loaders{}, first))
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	require.NoError(t, err)
	defer f.Close()
	require.NoError(t, writeSync(f, first, 0))
	require.NoError(t, writeSync(f, []byte{1}, w.parts[partPersistent].Start+1024+52)) // set the mount count
	_, installed := probeContents(path, size)
	require.True(t, installed)

	cuts := 0
	require.NoError(t, wipeSignatures(syncHookFile{f, func() {
		cuts++
		holds, installed := probeContents(path, size)
		require.False(t, installed, "cut %d", cuts)
		require.Empty(t, holds, "cut %d", cuts)
	}}, size))
	require.Equal(t, 4, cuts)
}

// requireWholeSlots verifies every file in the given slots of a file system.
func requireWholeSlots(t *testing.T, filesystem string, slots ...string) {
	t.Helper()
	at := t.TempDir()
	runTool(t, "mount", "-o", "loop,ro", filesystem, at)
	defer runTool(t, "umount", at)
	for _, slot := range slots {
		require.NoError(t, upgrade.VerifySlot(t.Context(), filepath.Join(at, upgrade.SlotFile(slot))), slot)
	}
}

func TestInstall_RejectsDiskInUse(t *testing.T) {
	img, dir := newFakeImage(t), t.TempDir()
	backing := filepath.Join(dir, "disk")
	device := blockDevice(t, backing, minDiskSize(upgrade.SlotSize(img.Bytes()), Sizes{}))
	runTool(t, "mkfs.ext4", "-q", "-F", device)
	o := InstallOptions{Device: device, Firmware: FirmwareBoth, Confirm: alwaysConfirm}
	refused := func(text string) {
		t.Helper()
		_, err := install(t.Context(), o, img)
		require.ErrorIs(t, err, ErrInUse)
		require.ErrorContains(t, err, text)
		runTool(t, "e2fsck", "-n", device)
	}
	mounted := t.TempDir()
	require.NoError(t, unix.Mount(device, mounted, "ext4", unix.MS_RDONLY, ""))
	refused("is mounted on " + mounted)
	require.NoError(t, unix.Unmount(mounted, 0))

	upper := strings.TrimSpace(runTool(t, "losetup", "-f", "--show", "-o", "1048576", device))
	refused("backs " + filepath.Base(upper))
	runTool(t, "losetup", "-d", upper)

	// The kernel reports the disk as busy even if /proc and /sys do not show what is using it.
	var claim *os.File
	require.Eventually(t, func() bool { // other processes may still be probing it
		var err error
		claim, err = os.OpenFile(device, os.O_RDWR|unix.O_EXCL, 0)
		return err == nil
	}, 10*time.Second, 20*time.Millisecond)
	refused("the kernel reports it as busy")
	require.NoError(t, claim.Close())
}

func TestInstall_LeavesInvalidOrUnconfirmedDiskUnchanged(t *testing.T) {
	img, dir := newFakeImage(t), t.TempDir()
	regular := filepath.Join(dir, "file")
	require.NoError(t, os.WriteFile(regular, []byte("mine"), 0o644))
	for _, path := range []string{regular, "/dev/null", filepath.Join(dir, "none"), dir} {
		_, err := install(t.Context(), InstallOptions{Device: path, Firmware: FirmwareBoth, Confirm: alwaysConfirm}, img)
		require.ErrorIs(t, err, ErrNotADisk, path)
	}
	small := blockDevice(t, filepath.Join(dir, "small"), 100*mib)
	_, err := install(t.Context(), InstallOptions{Device: small, Firmware: FirmwareBoth, Confirm: alwaysConfirm}, img)
	require.ErrorIs(t, err, ErrTooSmall)
	require.ErrorContains(t, err, "100 MiB")

	backing := filepath.Join(dir, "disk")
	device := blockDevice(t, backing, minDiskSize(upgrade.SlotSize(img.Bytes()), Sizes{}))
	runTool(t, "sgdisk", "-n1:2048:+1M", "-c1:precious", device)
	var shown Plan
	_, err = install(t.Context(), InstallOptions{
		Device:   device,
		Firmware: FirmwareBoth,
		Confirm: func(p Plan) (bool, error) {
			shown = p
			return false, nil
		},
	}, img)
	require.ErrorIs(t, err, ErrDeclined)
	require.Equal(t, []string{`partition "precious", 1 MiB`}, shown.Device.Contents)
	require.Equal(t, fakeID, shown.Identity)
	require.Len(t, shown.Partitions, 6)
	require.Contains(t, runTool(t, "sgdisk", "-p", device), "precious")
}
