package deploy

import (
	"bytes"
	"context"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/partition/gpt"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

const oldConfig = "#cloud-config\nhostname: old\n"

var smallParts = []Partition{
	{Name: "bios", Start: mib, Size: mib, kind: gpt.BIOSBoot},
	{Name: "oem", Label: upgrade.LabelOEM, Start: 2 * mib, Size: 64 * mib, kind: gpt.LinuxFilesystem},
	{Name: "state", Start: 66 * mib, Size: 13 * mib, kind: gpt.LinuxFilesystem},
}

const smallSize = 80 * mib

// smallImage builds a disk image without root: a real COS_OEM with the given configuration, and random data instead of
// slots.
func smallImage(t *testing.T, config string) string {
	t.Helper()
	systemtest.Needs(t, "root")
	disk, oem := filepath.Join(t.TempDir(), "disk.raw"), t.TempDir()
	require.NoError(t, createSparseFile(disk, smallSize))
	w := &writer{disk: disk, size: smallSize, parts: smallParts, config: []byte(config)}
	require.NoError(t, w.fillOEM(oem))
	runTool(t, "mkfs.ext4", "-q", "-F", "-O", upgrade.Ext4Features, "-b", blockSize, "-L", upgrade.LabelOEM, "-d", oem,
		"-E", "offset="+strconv.Itoa(2*mib), disk, "64M")
	f, err := os.OpenFile(disk, os.O_RDWR, 0)
	require.NoError(t, err)
	defer f.Close()
	noise := make([]byte, 5*mib)
	_, err = rand.NewChaCha8([32]byte{}).Read(noise)
	require.NoError(t, err)
	_, err = f.WriteAt(noise, 66*mib)
	require.NoError(t, err)
	require.NoError(t, partitionTable(smallParts, sectorSize).Write(f, smallSize))
	_, err = f.WriteAt([]byte("boot"), 0)
	require.NoError(t, err)
	return disk
}

// requireFlashed checks that disk matches img, and has the configuration in a consistent COS_OEM.
func requireFlashed(t *testing.T, img, disk, config string) {
	t.Helper()
	want, err := os.ReadFile(img)
	require.NoError(t, err)
	got, err := os.ReadFile(disk)
	require.NoError(t, err)
	require.True(t, bytes.Equal(want[:2*mib], got[:2*mib]), "data before COS_OEM")
	require.True(t, bytes.Equal(want[66*mib:], got[66*mib:smallSize]), "data after COS_OEM")
	require.Contains(t, runTool(t, "sgdisk", "-v", disk), "No problems found")
	requireConfig(t, extractPartition(t, disk, smallParts[1]), config)
}

func requireConfig(t *testing.T, oem, config string) {
	t.Helper()
	runTool(t, "e2fsck", "-fn", oem)
	require.Equal(t, config, strings.TrimRight(runTool(t, "grub-fstest", oem, "cat", "/90_custom.yaml"), "\n")+"\n")
	require.Contains(t, runTool(t, "debugfs", "-R", "stat /90_custom.yaml", oem), "Mode:  0600")
	require.Len(t, runTool(t, "grub-fstest", oem, "cat", "/grubenv"), 1024)
}

func TestFlash_WritesFileWithConfiguration(t *testing.T) {
	long := "#cloud-config\n" + strings.Repeat("# a long one\n", 80_000)
	for name, c := range map[string]struct{ old, config, pack, extra string }{
		"shorter": {old: long, config: "#cloud-config\nhostname: n1\n"},
		"longer":  {old: oldConfig, config: long, pack: "gzip"},
		"xz":      {old: oldConfig, config: "#cloud-config\n", pack: "xz"},
		"zstd":    {old: oldConfig, config: oldConfig, pack: "zstd", extra: "console=ttyS1,115200n8 quiet"},
	} {
		t.Run(name, func(t *testing.T) {
			img := smallImage(t, c.old)
			packed := img
			if c.pack != "" {
				packed = img + ".what-it-is-called-does-not-matter"
				runTool(t, "sh", "-c", c.pack+" -1 -c <"+img+" >"+packed)
			}
			out := filepath.Join(t.TempDir(), "copy.raw")
			require.NoError(t, os.WriteFile(out+".partial", []byte("left by a killed run"), 0o666))
			size, err := Flash(t.Context(), FlashOptions{Image: packed, Target: out, Config: []byte(c.config), ExtraCmdline: c.extra})
			require.NoError(t, err)
			require.EqualValues(t, smallSize, size)
			requireFlashed(t, img, out, c.config)
			require.Contains(t, runTool(t, "grub-fstest", extractPartition(t, out, smallParts[1]), "cat", "/grubenv"), "\nextra_cmdline="+c.extra+"\n")
			info, err := os.Stat(out)
			require.NoError(t, err)
			require.Equal(t, os.FileMode(0o600), info.Mode())
			require.Less(t, info.Sys().(*syscall.Stat_t).Blocks*512, int64(50*mib), "the file is sparse")
			require.NoDirExists(t, out+".partial")
		})
	}
}

func TestFlash_AcceptsImageBuiltByDisk(t *testing.T) {
	dir := t.TempDir()
	img, out := filepath.Join(dir, "disk.raw"), filepath.Join(dir, "copy.raw")
	r, err := makeDisk(t.Context(), DiskOptions{Out: img, Firmware: FirmwareBoth}, newFakeImage(t), nil)
	require.NoError(t, err)
	size, err := Flash(t.Context(), FlashOptions{Image: img, Target: out, Config: []byte(oldConfig)})
	require.NoError(t, err)
	require.Equal(t, r.Size, size)
	requireConfig(t, extractPartition(t, out, r.Partitions[partOEM]), oldConfig)

	same, err := Flash(t.Context(), FlashOptions{Image: out, Target: out}) // without a configuration nothing changes
	require.NoError(t, err)
	require.Equal(t, size, same)
	requireConfig(t, extractPartition(t, out, r.Partitions[partOEM]), oldConfig)
	requireWholeSlots(t, extractPartition(t, out, r.Partitions[partState]), upgrade.Active, upgrade.Passive)
}

// RAID and ZFS keep signatures near the end of a partition. They must be erased, because the last partition will grow
// to where an old partition may have ended.
func TestWipeSignatures_ClearsOldRAIDMetadata(t *testing.T) {
	for _, size := range []int64{smallSize, smallSize + mib/2} {
		f, err := os.Create(filepath.Join(t.TempDir(), "disk"))
		require.NoError(t, err)
		defer f.Close()
		_, err = f.Write(bytes.Repeat([]byte{1}, int(size)))
		require.NoError(t, err)
		require.NoError(t, wipeSignatures(f, size))
		parts, err := planLayout(2<<30+size%mib, mib, Sizes{}) // the gap at the end is the same on any disk
		require.NoError(t, err)
		last := parts[partPersistent]
		fromEnd := 2<<30 + size%mib - last.Start - last.Size
		marks := make([]byte, 512<<10)
		_, err = f.ReadAt(marks, size-fromEnd-int64(len(marks)))
		require.NoError(t, err)
		require.True(t, isZero(marks))
	}
}

func TestFlash_InterruptedDiskIsUnbootableAndRetryable(t *testing.T) {
	img, dir := smallImage(t, oldConfig), t.TempDir()
	for _, size := range []int64{smallSize, smallSize + 5*mib} {
		backing := filepath.Join(dir, strconv.FormatInt(size, 10))
		device := blockDevice(t, backing, size)
		o := FlashOptions{Image: img, Target: device, Config: []byte(oldConfig), Confirm: func(Device) error { return nil }}
		_, err := Flash(t.Context(), o)
		require.NoError(t, err)

		// Flash over the first image. The loop device's backing file shows what has been synced.
		var steps []string
		o.Step = func(name string) {
			steps = append(steps, name)
			f, err := os.Open(backing)
			require.NoError(t, err)
			defer f.Close()
			_, err = gpt.Read(file.New(f, true), sectorSize, sectorSize)
			require.Error(t, err, "%s: neither table is there", name)
			start := make([]byte, sectorSize)
			_, err = f.ReadAt(start, 0)
			require.NoError(t, err)
			require.True(t, isUnfinished(start), name)
			require.True(t, isZero(start[510:]), "%s: a BIOS passes it over", name)
		}
		_, err = Flash(t.Context(), o)
		require.NoError(t, err)
		require.Equal(t, []string{"forgotten", "written", "read back"}, steps)

		// Interrupt in the middle, then retry.
		ctx, interrupt := context.WithCancel(t.Context())
		o.Progress = func(image.Progress) { interrupt() }
		_, err = Flash(ctx, o)
		require.ErrorIs(t, err, context.Canceled)
		o.Progress, o.Step = nil, nil
		_, err = Flash(t.Context(), o)
		require.NoError(t, err)
		if size == smallSize { // on a larger disk, the backup table is moved to the end only at boot
			requireFlashed(t, img, backing, oldConfig)
		}
	}
}

func TestFlash_DetectsDataLoss(t *testing.T) {
	img, dir := smallImage(t, oldConfig), t.TempDir()
	backing := filepath.Join(dir, "disk")
	device := blockDevice(t, backing, smallSize)
	_, err := Flash(t.Context(), FlashOptions{
		Image: img, Target: device, Confirm: func(Device) error { return nil },
		Step: func(name string) {
			if name == "written" {
				f, err := os.OpenFile(backing, os.O_RDWR, 0)
				require.NoError(t, err)
				_, err = f.WriteAt([]byte("other"), 70*mib)
				require.NoError(t, err)
				require.NoError(t, f.Close())
			}
		},
	})
	require.ErrorIs(t, err, ErrReadBack)

	// A drive with less capacity than it reports.
	small := t.TempDir()
	require.NoError(t, unix.Mount("tmpfs", small, "tmpfs", 0, "size=5m"))
	t.Cleanup(func() { require.NoError(t, unix.Unmount(small, 0)) })
	device = blockDevice(t, filepath.Join(small, "disk"), smallSize)
	_, err = Flash(t.Context(), FlashOptions{Image: img, Target: device, Confirm: func(Device) error { return nil }})
	require.Error(t, err)
	require.Contains(t, runTool(t, "sgdisk", "-p", device), "Creating new GPT entries", "the disk must not be bootable")
}

func TestFlash_ExplainsOtherImageFormats(t *testing.T) {
	img := filepath.Join(t.TempDir(), "img")
	for start, want := range map[string]string{
		strings.Repeat("\x00", 0x8001) + "CD001": "ISO image; write it to a USB drive with `dd ", "QFI\xfb": "qcow2 image; convert it with `qemu-img ", "KDMV": "VMDK image; convert it with `qemu-img ",
		"PK\x03\x04": "zip archive; extract",
	} {
		require.NoError(t, os.WriteFile(img, append([]byte(start), make([]byte, mib)...), 0o600))
		_, err := Flash(t.Context(), FlashOptions{Image: img, Target: img + ".raw"})
		require.ErrorIs(t, err, ErrNotADiskImage)
		require.ErrorContains(t, err, want)
	}
}

func TestFlash_LeavesFileUnchangedOnFailure(t *testing.T) {
	dir, img := t.TempDir(), smallImage(t, oldConfig)
	raw, err := os.ReadFile(img)
	require.NoError(t, err)
	write := func(name string, data []byte) string {
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, data, 0o600))
		return path
	}
	out := write("out", []byte("the one before"))
	runTool(t, "sh", "-c", "gzip -1 -c <"+img+" >"+filepath.Join(dir, "packed"))
	packed, err := os.ReadFile(filepath.Join(dir, "packed"))
	require.NoError(t, err)
	inUse := bytes.Clone(raw)
	inUse[2*mib+1024+96] |= 4
	// Give every file and directory more extents than fit in an inode.
	oem := bytes.ReplaceAll(raw[2*mib:66*mib], []byte{0x0a, 0xf3, 1}, []byte{0x0a, 0xf3, 9})
	damaged := slices.Concat(raw[:2*mib], oem, raw[66*mib:])
	for _, c := range []struct {
		img  string
		want error
	}{
		{write("empty", nil), ErrNotADiskImage},
		{write("text", bytes.Repeat([]byte("text "), mib)), ErrNotADiskImage},
		{write("cut in front", raw[:30*mib]), image.ErrTruncated},
		{write("cut", raw[:smallSize-mib/2]), image.ErrTruncated},
		{write("cut archive", packed[:len(packed)-4]), image.ErrTruncated},
		{write("in use", inUse), ErrNotADiskImage},
		{write("damaged", damaged), ErrNotADiskImage},
		{filepath.Join(dir, "none"), os.ErrNotExist},
	} {
		_, err := Flash(t.Context(), FlashOptions{Image: c.img, Target: out, Config: []byte(oldConfig)})
		require.ErrorIs(t, err, c.want, c.img)
		left, err := os.ReadFile(out)
		require.NoError(t, err)
		require.Equal(t, "the one before", string(left), c.img)
		require.NoDirExists(t, out+".partial")
	}
}

func TestFlash_LeavesUnusableTargetUnchanged(t *testing.T) {
	img, dir := smallImage(t, oldConfig), t.TempDir()
	o := FlashOptions{Image: img, Confirm: func(Device) error { t.Error("asked"); return nil }}
	for _, path := range []string{"/dev/null", dir, "/dev/a-stick-that-is-not-there"} {
		o.Target = path
		_, err := Flash(t.Context(), o)
		require.ErrorIs(t, err, ErrNotADisk, path)
		require.NoDirExists(t, path+".partial")
	}
	o.Target = blockDevice(t, filepath.Join(dir, "small"), smallSize-mib)
	_, err := Flash(t.Context(), o)
	require.ErrorIs(t, err, ErrTooSmall)
	require.ErrorContains(t, err, "79 MiB, but this image needs 80 MiB")

	o.Target = blockDevice(t, filepath.Join(dir, "used"), smallSize)
	runTool(t, "mkfs.ext4", "-q", "-F", o.Target)
	mounted := t.TempDir()
	require.NoError(t, unix.Mount(o.Target, mounted, "ext4", unix.MS_RDONLY, ""))
	_, err = Flash(t.Context(), o)
	require.ErrorIs(t, err, ErrInUse)
	require.NoError(t, unix.Unmount(mounted, 0))

	o.Confirm = func(Device) error { return ErrDeclined }
	_, err = Flash(t.Context(), o)
	require.ErrorIs(t, err, ErrDeclined)
	runTool(t, "e2fsck", "-fn", o.Target)
}

func FuzzCorruptFileSystem(f *testing.F) {
	f.Add(uint32(1024), []byte{1})
	f.Add(uint32(1024+96), []byte{4})
	var sound []byte
	f.Fuzz(func(t *testing.T, at uint32, damage []byte) {
		if sound == nil {
			img, err := os.Open(smallImage(t, oldConfig))
			require.NoError(t, err)
			defer img.Close()
			sound = make([]byte, 10*mib) // covers all used blocks
			_, err = img.ReadAt(sound, 2*mib)
			require.NoError(t, err)
		}
		oem := filepath.Join(t.TempDir(), "oem")
		require.NoError(t, createSparseFile(oem, 64*mib))
		disk, err := os.OpenFile(oem, os.O_RDWR, 0)
		require.NoError(t, err)
		defer disk.Close()
		_, err = disk.WriteAt(sound, 0)
		require.NoError(t, err)
		_, err = disk.WriteAt(damage, int64(at%(10*mib)))
		require.NoError(t, err)
		if err := injectConfig(disk, 0, 64*mib, []byte("#cloud-config\n"), "quiet"); err != nil {
			require.NotEmpty(t, err.Error())
		}
	})
}
