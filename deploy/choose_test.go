package deploy

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/datadisk"
	"github.com/muster-edge/muster/upgrade/image"
)

func TestChoose_AppliesDiskSelectionRule(t *testing.T) {
	const gb = 1 << 30
	empty := disk{Device: Device{
		Path: "/dev/sda", Size: 20 * gb, Model: "ACME", Aliases: []string{"/dev/disk/by-id/ata-ACME_1", "/dev/disk/by-path/pci-1"},
	}}
	nvme := disk{Device: Device{Path: "/dev/nvme0n1", Size: 500 * gb, Aliases: []string{"/dev/disk/by-id/nvme-Fast_7"}}}
	data := disk{Device: Device{Path: "/dev/sdb", Size: 900 * gb, Contents: []string{`partition "Windows", 9 MiB`, "x"}}}
	usb := disk{Device: Device{Path: "/dev/sdc", Size: 30 * gb, Removable: true}}
	small := disk{Device: Device{Path: "/dev/mmcblk0", Size: 4 * gb}}
	installed := disk{Device: Device{Path: "/dev/vda", Size: 20 * gb, Contents: []string{"x"}, Installed: true}}
	volumes := disk{
		Device:   Device{Path: "/dev/sdd", Size: 20 * gb, Contents: []string{"x"}},
		unusable: fmt.Errorf("%w: sdd1 is part of dm-0", ErrInUse),
	}
	for name, c := range map[string]struct {
		disks    []disk
		selector DiskSelector
		want     string // the chosen path, or part of the error
	}{
		"one empty disk":                   {disks: []disk{empty}, want: "/dev/sda"},
		"device auto":                      {disks: []disk{empty}, selector: DiskSelector{Device: "auto"}, want: "/dev/sda"},
		"ignores a USB drive":              {disks: []disk{usb, nvme}, want: "/dev/nvme0n1"},
		"ignores a disk with data":         {disks: []disk{data, empty}, want: "/dev/sda"},
		"ignores a volume member":          {disks: []disk{volumes, empty}, want: "/dev/sda"},
		"ignores a small disk":             {disks: []disk{small, nvme}, want: "/dev/nvme0n1"},
		"no disk":                          {want: "no disk found; add a disk"},
		"only a USB drive":                 {disks: []disk{usb}, want: "/dev/sdc (30.0 GiB) is a removable or USB drive, which the installer never uses; add an internal disk"},
		"USB drive selected by name":       {disks: []disk{usb}, selector: DiskSelector{Device: "/dev/sdc", Wipe: []string{"/dev/sdc"}}, want: "never uses"},
		"too small":                        {disks: []disk{small}, want: "/dev/mmcblk0 (4.0 GiB) is too small; use a disk of at least 7 GiB"},
		"only a volume member":             {disks: []disk{volumes}, selector: DiskSelector{Wipe: []string{"/dev/sdd"}}, want: "cannot be used: disk is in use: sdd1 is part of dm-0; alternatively, add another disk"},
		"data":                             {disks: []disk{data}, want: `/dev/sdb (900.0 GiB) contains partition "Windows", 9 MiB and 1 more; to allow erasing it, set install.wipe: /dev/sdb`},
		"wipe allowed":                     {disks: []disk{data}, selector: DiskSelector{Wipe: []string{"/dev/sdb"}}, want: "/dev/sdb"},
		"wipe allowed for another disk":    {disks: []disk{data}, selector: DiskSelector{Wipe: []string{"/dev/sda"}}, want: "install.wipe"},
		"wipe by unstable name":            {disks: []disk{data, small}, selector: DiskSelector{Wipe: []string{"/dev/sdb"}}, want: "install.wipe"},
		"device and wipe by unstable name": {disks: []disk{data, empty}, selector: DiskSelector{Device: "/dev/sdb", Wipe: []string{"/dev/sdb"}}, want: "can mean another disk"},

		"two, one by its serial number": {disks: []disk{empty, nvme}, selector: DiskSelector{Device: "/dev/disk/by-id/ata-ACME_1"}, want: "/dev/sda"},
		"two, one by its model":         {disks: []disk{empty, nvme}, selector: DiskSelector{Device: "/dev/disk/by-id/nvme-Fast_*"}, want: "/dev/nvme0n1"},
		"pattern matches two disks":     {disks: []disk{empty, nvme}, selector: DiskSelector{Device: "/dev/disk/by-id/*"}, want: "found 2 eligible disks"},
		"pattern matches no disk": {
			disks: []disk{nvme}, selector: DiskSelector{Device: "/dev/sda"},
			want: "install.device is /dev/sda, which matches no disk on this machine; available disks: /dev/disk/by-id/nvme-Fast_7 (500.0 GiB)",
		},
		"already installed":                           {disks: []disk{installed}, want: "/dev/vda (20.0 GiB) already has Muster installed; remove the installation media and boot from this disk"},
		"already installed, wipe allowed":             {disks: []disk{installed}, selector: DiskSelector{Device: "/dev/vda", Wipe: []string{"/dev/vda"}}, want: "already has Muster installed"},
		"already installed, plus an empty disk":       {disks: []disk{empty, installed}, want: "already has Muster installed"},
		"empty disk selected despite an installation": {disks: []disk{empty, installed}, selector: DiskSelector{Device: "/dev/disk/by-path/pci-1"}, want: "/dev/sda"},
		"malformed pattern is literal":                {disks: []disk{empty}, selector: DiskSelector{Device: "/dev/[a"}, want: "matches no disk"},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := c.selector.choose(c.disks, 6*gb+1)
			if err != nil {
				require.Contains(t, err.Error(), c.want)
				require.Equal(t, errors.Is(err, ErrInstalled), got.Path != "", "only ErrInstalled comes with a device")
				return
			}
			require.Equal(t, c.want, got.Path)
		})
	}
	_, err := DiskSelector{}.choose([]disk{usb, data}, gb)
	require.Len(t, strings.Split(err.Error(), "\n"), 2, "a line for each disk")
	for _, c := range []struct {
		disks []disk
		other bool // the machine may have another OS
	}{
		{[]disk{data}, true},
		{[]disk{usb}, true},
		{nil, true},
		{[]disk{volumes, small}, true},
		{[]disk{small}, false},
		{[]disk{empty, empty}, false},
		{[]disk{empty, empty, usb}, false},
		{[]disk{installed}, false},
	} {
		_, err := DiskSelector{}.choose(c.disks, 6*gb)
		require.Error(t, err)
		require.Equal(t, c.other, errors.As(err, new(OccupiedError)), "%v", c.disks)
	}
}

// The system disk has failed, and the firmware has fallen back to the installer.
func TestChoose_ErasesDataDiskOnlyByStableName(t *testing.T) {
	const name = "/dev/disk/by-id/nvme-ACME_2"
	data := Device{Path: "/dev/nvme0n1", Size: 2e12, Contents: []string{"x"}, Aliases: []string{name, datadisk.Link}}
	found := []disk{{Device: data}}
	_, err := DiskSelector{Wipe: []string{"/dev/nvme0n1"}}.choose(found, 1)
	require.ErrorContains(t, err, "install.wipe: "+name)
	_, err = DiskSelector{Wipe: []string{name}}.choose(found, 1)
	require.NoError(t, err)
}

// Each case runs with the kernel's names in both orders (omni#1090).
func TestChoose_IsIndependentOfKernelNames(t *testing.T) {
	const byID = "/dev/disk/by-id/"
	ssd := func(model string, gigabytes int64) disk {
		return disk{Device: Device{Model: model, Size: gigabytes * 1e9}}
	}
	slow := func(d disk) disk {
		d.isSlow = true
		return d
	}
	used := func(d disk) disk {
		d.Contents = []string{"data"}
		return d
	}
	small, large, tiny := ssd("small", 500), ssd("large", 2000), ssd("tiny", 16)
	installed, usb, busy := used(small), small, small
	installed.Installed = true
	usb.Removable = true
	busy.unusable = ErrInUse
	for name, c := range map[string]struct {
		disks  []disk
		device string
		wipe   []string
		want   string // a model
		err    string
	}{
		"smallest":                    {disks: []disk{small, large}, device: "auto", want: "small"},
		"smallest that is required":   {disks: []disk{tiny, small, large}, want: "small"},
		"sold as 32 GB":               {disks: []disk{ssd("32", 31), large}, want: "32"},
		"equal disks":                 {disks: []disk{ssd("b", 500), ssd("a", 500)}, want: "a"},
		"SSD before a hard disk":      {disks: []disk{slow(small), large}, want: "large"},
		"hard disks":                  {disks: []disk{tiny, slow(small), slow(large)}, want: "small"},
		"smallest has data":           {disks: []disk{used(small), large}, want: "large"},
		"smallest is removable":       {disks: []disk{usb, large}, want: "large"},
		"smallest is in use":          {disks: []disk{busy, large}, want: "large"},
		"smallest is installed":       {disks: []disk{installed, large}, err: "already has Muster"},
		"only empty disk is tiny":     {disks: []disk{tiny, used(large)}, want: "tiny"},
		"none meets the requirements": {disks: []disk{tiny, ssd("other", 20)}, err: byID + "tiny"},

		"kernel name":                {disks: []disk{small, large}, device: "/dev/nvme0n1", err: byID + "small"},
		"kernel name, data":          {disks: []disk{small, used(large)}, device: "/dev/nvme0n1", err: "can mean another disk"},
		"kernel name, installed":     {disks: []disk{installed, large}, device: "/dev/nvme0n1", err: "already has Muster"},
		"pattern of kernel names":    {disks: []disk{small, large}, device: "/dev/nvme0*", err: "can mean another disk"},
		"sequence number":            {disks: []disk{small, large}, device: "/dev/disk/by-diskseq/0", err: "can mean another disk"},
		"kernel name of a sole disk": {disks: []disk{small}, device: "/dev/nvme0n1", want: "small"},
		"stable name":                {disks: []disk{small, large}, device: byID + "l*", want: "large"},
		"stable name, data":          {disks: []disk{used(small), large}, device: byID + "small", err: "install.wipe: " + byID + "small"},
		"pattern matches both":       {disks: []disk{small, large}, device: byID + "*", err: "2 eligible disks"},

		"no wipe":                 {disks: []disk{used(small), used(large)}, err: "install.wipe"},
		"wipe one":                {disks: []disk{used(small), used(large)}, wipe: []string{byID + "large"}, want: "large"},
		"wipe both":               {disks: []disk{used(small), used(large)}, wipe: []string{byID + "small", byID + "large"}, err: "2 eligible disks"},
		"wipe by kernel name":     {disks: []disk{used(small), used(large)}, wipe: []string{"/dev/nvme0n1"}, err: "install.wipe"},
		"wipe by sequence number": {disks: []disk{used(small), used(large)}, wipe: []string{"/dev/disk/by-diskseq/0"}, err: "install.wipe"},
		"empty before wiped":      {disks: []disk{used(small), large}, wipe: []string{byID + "small"}, want: "large"},
		"wiped or tiny":           {disks: []disk{used(small), tiny}, wipe: []string{byID + "small"}, err: "2 eligible disks"},
		"wipe the selected disk":  {disks: []disk{used(small), large}, device: byID + "small", wipe: []string{byID + "small"}, want: "small"},
	} {
		for range 2 {
			slices.Reverse(c.disks)
			for i := range c.disks {
				c.disks[i].Path = fmt.Sprintf("/dev/nvme%dn1", i)
				c.disks[i].Aliases = []string{fmt.Sprint("/dev/disk/by-diskseq/", i), byID + c.disks[i].Model}
			}
			got, err := DiskSelector{Device: c.device, Wipe: c.wipe}.choose(c.disks, 7<<30)
			if c.err != "" {
				require.ErrorContains(t, err, c.err, name)
				continue
			}
			require.NoError(t, err, name)
			require.Equal(t, c.want, got.Model, name)
		}
	}
}

func TestChoose_SelectsOnlyConfirmedDisk(t *testing.T) {
	const size = 20 << 30
	disks := []disk{
		{Device: Device{ID: "empty", Path: "/dev/sda", Size: size}},
		{Device: Device{ID: "windows", Path: "/dev/sdb", Size: size, Contents: []string{"x"}}},
		{Device: Device{ID: "usb", Path: "/dev/sdd", Size: size, Removable: true, Installed: true}},
		{Device: Device{ID: "busy", Path: "/dev/sde", Size: size}, unusable: ErrInUse},
	}
	for id, want := range map[string]string{
		"empty": "/dev/sda", "windows": "/dev/sdb", "usb": "", "busy": "", "detached": "",
	} {
		got, err := DiskSelector{Device: "/dev/sda", Confirmed: id}.choose(disks, size)
		require.Equal(t, want, got.Path, id)
		require.Equal(t, want == "", err != nil, id)
	}

	disks = append(disks, disk{Device: Device{ID: "muster", Path: "/dev/sdc", Size: size, Installed: true}})
	_, err := DiskSelector{Confirmed: "empty"}.choose(disks, size)
	require.ErrorContains(t, err, "while /dev/sdc has Muster installed")
	got, err := DiskSelector{Confirmed: "muster"}.choose(disks, size)
	require.NoError(t, err)
	require.Equal(t, "/dev/sdc", got.Path)
}

func TestDiskID_ChangesWhenAnotherDiskTakesTheName(t *testing.T) {
	sys := t.TempDir()
	attach := func(sequence string) string {
		require.NoError(t, os.WriteFile(filepath.Join(sys, "diskseq"), []byte(sequence), 0o644))
		return diskID(sys)
	}
	first := attach("9")
	require.Equal(t, first, diskID(sys))
	require.NotEqual(t, first, attach("10"))
}

func TestProbeContents_DescribesDiskContents(t *testing.T) {
	systemtest.Needs(t, "sgdisk")
	const size = 64 * mib
	for name, c := range map[string]struct {
		make  string // shell command; $1 is the disk
		holds string
	}{
		"nothing":                    {"true", ""},
		"a file system":              {`mkfs.ext4 -q -F "$1"`, "data without"},
		"RAID at the end":            {`printf x | dd of="$1" bs=1 seek=67043328 conv=notrunc status=none`, "data without"},
		"btrfs behind 64 KiB":        {`printf x | dd of="$1" bs=1 seek=65600 conv=notrunc status=none`, "data without"},
		"partitions":                 {`sgdisk -n1:2048:+1M -c1:mine "$1"`, `partition "mine", 1 MiB`},
		"empty partition table":      {`sgdisk -o "$1"`, ""},
		"data behind an empty table": {`sgdisk -o "$1"; printf x | dd of="$1" bs=1 seek=65600 conv=notrunc status=none`, "data outside"},
		"data over an old table":     {`sgdisk -o "$1"; mkfs.ext4 -q -F "$1" 60M; printf x | dd of="$1" bs=1 conv=notrunc status=none`, "data "},
		"Kairos layout":              {`sgdisk -n1:2048:+1M -c1:efi -n2:0:+1M -c2:oem -n3:0:+1M -c3:recovery -n4:0:+1M -c4:state -n5:0:+1M -c5:persistent "$1"`, `partition "efi", 1 MiB`},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "disk")
			require.NoError(t, createSparseFile(path, size))
			runTool(t, "sh", "-ec", c.make, "sh", path)
			holds, installed := probeContents(path, size)
			require.False(t, installed)
			if c.holds == "" {
				require.Empty(t, holds)
				return
			}
			require.Contains(t, holds[0], c.holds)
		})
	}
}

func TestProbeContents_TreatsMaliciousTableAsData(t *testing.T) {
	path, size := filepath.Join(t.TempDir(), "disk"), int64(smallSize)
	require.NoError(t, createSparseFile(path, size))
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	require.NoError(t, err)
	defer f.Close()
	require.NoError(t, partitionTable(smallParts, sectorSize).Write(f, size))
	header := make([]byte, 92)
	for _, at := range []int64{sectorSize, size - sectorSize} {
		_, err = f.ReadAt(header, at)
		require.NoError(t, err)
		whole := bytes.Clone(header)
		for _, claim := range [][2]uint32{{0, 0}, {1 << 31, 1 << 31}, {1 << 24, 128}, {4, 0}} { // entry count and entry size
			binary.LittleEndian.PutUint32(header[80:], claim[0])
			binary.LittleEndian.PutUint32(header[84:], claim[1])
			clear(header[16:20])
			binary.LittleEndian.PutUint32(header[16:], crc32.ChecksumIEEE(header))
			require.NoError(t, writeSync(f, header, at))
			holds, installed := probeContents(path, size)
			require.False(t, installed)
			require.NotEmpty(t, holds)
		}
		require.NoError(t, writeSync(f, whole, at))
	}
}

func TestListDisks_FindsLocalDisks(t *testing.T) {
	found, err := listDisks()
	require.NoError(t, err)
	for _, d := range found {
		require.True(t, strings.HasPrefix(d.Path, "/dev/"))
		require.NotContains(t, d.Path, "loop")
		require.True(t, d.unusable != nil || d.Size > 0, d.Path)
	}
}

// A live system installs from the slot file that it runs from, because it has no OCI image.
func TestInstall_CopiesLiveSystemSlot(t *testing.T) {
	img, dir := newFakeImage(t), t.TempDir()
	live := filepath.Join(dir, "live.img")
	require.NoError(t, upgrade.WriteSlot(t.Context(), img, live, upgrade.SlotOptions{}))
	info, err := os.Stat(live)
	require.NoError(t, err)
	want := Sizes{State: 2 << 30, OEM: 60 * mib}
	size := minDiskSize(info.Size(), want)
	device := blockDevice(t, filepath.Join(dir, "disk"), size)
	own := filepath.Join(dir, "oem")
	for name, text := range map[string]string{
		"90_custom.yaml": "the medium's", "95_userdata/userdata.yaml": "another medium's", "cosign.pub": "a key",
		"muster/machine-id": "of the live system", "grubenv": "too",
	} {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(own, name)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(own, name), []byte(text), 0o600))
	}
	var steps []string
	o := InstallOptions{
		Device: device, Slot: live, Firmware: FirmwareBoth, Confirm: alwaysConfirm, Config: []byte("#cloud-config\n"), Sizes: want,
		OEM:      own,
		OEMFiles: func() map[string][]byte { return map[string][]byte{"muster/install.log": []byte("so far so good\n")} },
		Progress: func(p image.Progress) { steps = append(steps, p.Step) },
	}
	o.ExtraCmdline = strings.Repeat("x", 2000)
	_, err = Install(t.Context(), o)
	require.ErrorContains(t, err, "boot environment is full")
	holds, _ := probeContents(device, size)
	require.Empty(t, holds)

	o.ExtraCmdline = "quiet"
	r, err := Install(t.Context(), o)
	require.NoError(t, err)
	require.Equal(t, fakeID.ID, r.Identity.ID)
	require.EqualValues(t, 2<<30, r.Partitions[partState].Size)
	require.EqualValues(t, 64*mib, r.Partitions[partOEM].Size, "the minimum size applies")
	require.Contains(t, steps, "active")
	backing := filepath.Join(dir, "disk")
	requireWholeSlots(t, extractPartition(t, backing, r.Partitions[partState]), upgrade.Active, upgrade.Passive)
	requireWholeSlots(t, extractPartition(t, backing, r.Partitions[partRecovery]), upgrade.Recovery)
	oem := extractPartition(t, backing, r.Partitions[partOEM])
	for name, text := range map[string]string{
		"muster/install.log": "so far so good\n", "95_userdata/userdata.yaml": "another medium's", "cosign.pub": "a key",
		"90_custom.yaml": "#cloud-config\n",
	} {
		require.Equal(t, text, runTool(t, "grub-fstest", oem, "cat", "/"+name))
		require.Contains(t, runTool(t, "debugfs", "-R", "stat /"+name, oem), "Mode:  0600", name)
	}
	require.NotContains(t, runTool(t, "grub-fstest", oem, "ls", "/muster"), "machine-id")
	require.Len(t, runTool(t, "grub-fstest", oem, "cat", "/grubenv"), 1024)
	_, installed := probeContents(device, size)
	require.True(t, installed)

	_, err = Install(t.Context(), InstallOptions{
		Device: device, Slot: live, Firmware: FirmwareBoth, Confirm: alwaysConfirm, Sizes: Sizes{Persistent: 1 << 40},
	})
	require.ErrorIs(t, err, ErrTooSmall)
	data, err := os.ReadFile(live)
	require.NoError(t, err)
	kernel := bytes.Index(data, []byte("a kernel"))
	require.Positive(t, kernel)
	data[kernel]++
	require.NoError(t, os.WriteFile(live, data, 0o600))
	_, err = Install(t.Context(), InstallOptions{Device: device, Slot: live, Firmware: FirmwareBoth, Confirm: alwaysConfirm})
	require.ErrorIs(t, err, upgrade.ErrDamaged, "corrupt installation media")
}
