package deploy

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/grub"
)

func TestDisk_MatchesDocumentedLayout(t *testing.T) {
	dir := t.TempDir()
	out := filepath.Join(dir, "disk.raw")
	var steps []string
	r, err := makeDisk(t.Context(),
		DiskOptions{Out: out, Firmware: FirmwareBoth, Config: []byte("#cloud-config\n"), ExtraCmdline: "quiet"},
		newFakeImage(t), func(s string) { steps = append(steps, s) })
	require.NoError(t, err)
	requireNoLeaks(t, dir)
	require.Equal(t, []string{
		"forgotten", "allocate slot", "make file system", "unmount slot", "sync slot", "copy passive", "slots",
		"persistent", "esp", "oem", "table", "boot sector",
	}, steps)
	info, err := os.Stat(out)
	require.NoError(t, err)
	require.Equal(t, r.Size, info.Size())
	require.Less(t, info.Sys().(*syscall.Stat_t).Blocks*512, r.Size/2, "the file is sparse")

	require.Contains(t, runTool(t, "sgdisk", "-v", out), "No problems found")
	listed := runTool(t, "sgdisk", "-p", out)
	for i, p := range r.Partitions {
		require.Regexp(t, fmt.Sprintf(`(?m)^ +%d +%d +%d .* %s$`, i+1, p.Start/512, (p.Start+p.Size)/512-1, p.Name),
			listed)
	}
	for _, i := range []int{partOEM, partRecovery, partState, partPersistent} {
		part := extractPartition(t, out, r.Partitions[i])
		runTool(t, "e2fsck", "-fn", part)
		require.Equal(t, r.Partitions[i].Label+"\n", runTool(t, "e2label", part))
	}
	oem := extractPartition(t, out, r.Partitions[partOEM])
	require.Equal(t, "#cloud-config\n", runTool(t, "grub-fstest", oem, "cat", "/90_custom.yaml"))
	require.Contains(t, runTool(t, "debugfs", "-R", "stat /90_custom.yaml", oem), "Mode:  0600")
	env, err := grub.DecodeEnv([]byte(runTool(t, "grub-fstest", oem, "cat", "/grubenv")))
	require.NoError(t, err)
	require.Equal(t, grub.Env{MaxTries: grub.DefaultMaxTries, ExtraCmdline: "quiet"}, env)

	state := extractPartition(t, out, r.Partitions[partState])
	require.Equal(t, string(grub.Config(grub.MenuTimeout)), runTool(t, "grub-fstest", state, "cat",
		"/grub2/grub.cfg"))
	recovery := extractPartition(t, out, r.Partitions[partRecovery])
	for part, slots := range map[string][]string{state: {"active", "passive"}, recovery: {"recovery"}} {
		for _, slot := range slots {
			slotFile := filepath.Join(dir, slot)
			runTool(t, "debugfs", "-R", "dump /cOS/"+slot+".img "+slotFile, part)
			runTool(t, "e2fsck", "-fn", slotFile)
			require.Equal(t, "a kernel", runTool(t, "grub-fstest", slotFile, "cat", "/boot/vmlinuz"))
			require.Equal(t, "set image_id="+fakeID.ID+"\nset image_version=\"v1 __x\"\n",
				runTool(t, "grub-fstest", slotFile, "cat", "/usr/lib/muster/image/grub.cfg"))
		}
	}

	esp := extractPartition(t, out, r.Partitions[partEFI])
	require.NoError(t, updateFile(esp, func(f *os.File) error {
		return grub.Files{"/EFI/BOOT/BOOTX64.EFI": []byte("upgraded")}.Replace(f, efiSize)
	}))
	require.Equal(t, "upgraded", runTool(t, "mtype", "-i", esp, "::/EFI/BOOT/BOOTX64.EFI"))
	esp = extractPartition(t, out, r.Partitions[partEFI])
	require.Contains(t, runTool(t, "mdir", "-i", esp, "::/EFI/BOOT"), "BOOTX64  EFI")
	boot := runTool(t, "mtype", "-i", esp, "::/EFI/BOOT/BOOTX64.EFI")
	require.Equal(t, "MZ", boot[:2])
	label := make([]byte, 8)
	f, err := os.Open(esp)
	require.NoError(t, err)
	defer f.Close()
	_, err = f.ReadAt(label, 82)
	require.NoError(t, err)
	require.Equal(t, "FAT32   ", string(label))
}

func TestDisk_CleansUpAfterInterrupt(t *testing.T) {
	for _, at := range []string{"forgotten", "oem", "unpack", "slots", "esp", "table"} {
		dir := t.TempDir()
		out := filepath.Join(dir, "disk.raw")
		require.NoError(t, os.WriteFile(out, []byte("the one before"), 0o644))
		ctx, interrupt := context.WithCancel(t.Context())
		img := newFakeImage(t)
		if at == "unpack" {
			img.unpacked = func(ctx context.Context) error { interrupt(); return ctx.Err() }
		}
		_, err := makeDisk(ctx, DiskOptions{Out: out, Firmware: FirmwareBoth}, img, func(s string) {
			if s == at {
				interrupt()
			}
		})
		require.ErrorIs(t, err, context.Canceled, at)
		requireNoLeaks(t, dir)
		data, err := os.ReadFile(out)
		require.NoError(t, err)
		require.Equal(t, "the one before", string(data), at)
	}
}

func TestDisk_ReportsFullFilesystemAndCleansUp(t *testing.T) {
	systemtest.Needs(t, "root")
	dir := t.TempDir()
	require.NoError(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "size=12m"))
	defer func() { require.NoError(t, unix.Unmount(dir, 0)) }()
	o := DiskOptions{Out: filepath.Join(dir, "disk.raw"), Firmware: FirmwareBoth}
	img := newFakeImage(t)
	_, err := makeDisk(t.Context(), o, img, nil)
	require.ErrorIs(t, err, unix.ENOSPC)
	require.ErrorContains(t, err, "12 MiB free, but ")
	require.ErrorContains(t, err, "choose an output file in another directory")
	requireNoLeaks(t, dir)

	// Another process may fill the file system after the check.
	require.NoError(t, unix.Mount("tmpfs", dir, "tmpfs", unix.MS_REMOUNT, "size=512m"))
	other := filepath.Join(dir, "other")
	_, err = makeDisk(t.Context(), o, img, func(step string) {
		if step == "forgotten" {
			require.Error(t, exec.Command("dd", "if=/dev/zero", "of="+other, "bs=1M").Run())
		}
	})
	require.ErrorIs(t, err, unix.ENOSPC)
	requireNoLeaks(t, dir)
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, entries, 1)
}

func TestDisk_RejectsInvalidInput(t *testing.T) {
	dir := t.TempDir()
	out := filepath.Join(dir, "disk.raw")
	img := newFakeImage(t)
	_, err := makeDisk(t.Context(), DiskOptions{Out: out, Firmware: FirmwareBoth, Size: 100 * mib}, img, nil)
	require.ErrorIs(t, err, ErrTooSmall)
	require.Contains(t, err.Error(), "100 MiB")

	device := blockDevice(t, filepath.Join(t.TempDir(), "backing"), mib)
	for _, path := range []string{device, "/dev/null", t.TempDir()} {
		_, err = makeDisk(t.Context(), DiskOptions{Out: path, Firmware: FirmwareBoth}, img, nil)
		require.ErrorIs(t, err, ErrNotAFile)
		require.NoDirExists(t, path+".partial")
	}

	delete(img.files, "usr/lib/muster/grub/BOOTX64.EFI")
	_, err = makeDisk(t.Context(), DiskOptions{Out: out, Firmware: FirmwareUEFI}, img, nil)
	require.ErrorContains(t, err, "BOOTX64.EFI")
	require.ErrorIs(t, err, upgrade.ErrContract)
	requireNoLeaks(t, dir)
	_, err = Disk(t.Context(), DiskOptions{Image: "dir:/", Firmware: "coreboot", Out: out})
	require.ErrorIs(t, err, ErrFirmware)
	img.platform = "linux/arm64"
	_, err = makeDisk(t.Context(), DiskOptions{Out: out, Firmware: FirmwareBIOS}, img, nil)
	require.ErrorIs(t, err, ErrFirmware)
	require.ErrorContains(t, err, "the image is for linux/arm64, which has no BIOS; use uefi")
	_, err = os.Stat(out)
	require.ErrorIs(t, err, os.ErrNotExist)
}

func TestPlanLayout_PartitionsAreContiguousAndFit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		bytes := rapid.Int64Range(1, 20<<30).Draw(t, "image")
		size := minDiskSize(bytes, Sizes{}) + rapid.Int64Range(0, 1<<40).Draw(t, "more")
		parts, err := planLayout(size, bytes, Sizes{})
		require.NoError(t, err)
		end := int64(mib)
		for _, p := range parts {
			require.Equal(t, end, p.Start)
			require.Positive(t, p.Size)
			end += p.Size
		}
		require.LessOrEqual(t, end, size-34*sectorSize)
		require.GreaterOrEqual(t, parts[partState].Size, 3*2*bytes, "three slots of twice the size fit")
		_, err = planLayout(minDiskSize(bytes, Sizes{})-1, bytes, Sizes{})
		require.ErrorIs(t, err, ErrTooSmall)
		require.True(t, strings.Contains(err.Error(), "MiB"))
	})
}

func TestDisk_RefusesEncryptionThatImageLacks(t *testing.T) {
	systemtest.Needs(t, "root")
	o := DiskOptions{
		Out: filepath.Join(t.TempDir(), "disk.raw"), Firmware: FirmwareBoth,
		Config: []byte("#cloud-config\ninstall.encrypted_partitions: [COS_PERSISTENT]\n"),
	}
	_, err := makeDisk(t.Context(), o, newFakeImage(t), nil)
	require.ErrorIs(t, err, upgrade.ErrContract)
	require.NoFileExists(t, o.Out)
}
