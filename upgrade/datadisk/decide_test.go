package datadisk

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/upgrade"
)

func TestDecide_SelectsOneDiskOrSaysWhyNot(t *testing.T) {
	system := disk{path: "/dev/sda", isBusy: true, err: unix.EBUSY}
	ssd := disk{path: "/dev/sdb", size: minSize, aliases: []string{"/dev/disk/by-id/ata-ACME_1"}}
	known := disk{path: "/dev/sdc", size: minSize, uuid: "u"}
	broken := disk{path: "/dev/sdd", err: unix.EIO}
	for name, c := range map[string]struct {
		o    observation
		disk string
		code condition.Code
	}{
		"no second disk":         {o: observation{hasFiles: true}},
		"config drive":           {o: observation{disks: []disk{{path: "/dev/vdb", size: mib}}}},
		"one disk":               {o: observation{disks: []disk{ssd}}, disk: ssd.path},
		"two disks":              {o: observation{disks: []disk{ssd, known}}, code: condition.DataDiskAmbiguous},
		"two, one unreadable":    {o: observation{disks: []disk{ssd, broken}}, code: condition.DataDiskAmbiguous},
		"two, one by model":      {o: observation{disks: []disk{known, ssd}, device: "/dev/disk/by-id/ata-ACME_*"}, disk: ssd.path},
		"another model":          {o: observation{disks: []disk{ssd}, device: "/dev/disk/by-id/nvme-*"}},
		"mount point has files":  {o: observation{disks: []disk{ssd}, hasFiles: true}, code: condition.DataDiskUnused},
		"new disk after K3s":     {o: observation{disks: []disk{ssd}, isInUse: true}, code: condition.DataDiskUnused},
		"known disk":             {o: observation{disks: []disk{ssd, known}, uuid: "u", device: ssd.aliases[0]}, disk: known.path},
		"known disk replaced":    {o: observation{disks: []disk{ssd}, uuid: "u"}, code: condition.DataDiskMissing},
		"known disk cloned":      {o: observation{disks: []disk{known, known}, uuid: "u"}, code: condition.DataDiskAmbiguous},
		"known disk reconnected": {o: observation{disks: []disk{known}, uuid: "u", isInUse: true}, code: condition.DataDiskFailed},
		"record lost":            {o: observation{disks: []disk{ssd}, isImmutable: true}, code: condition.DataDiskMissing},
	} {
		t.Run(name, func(t *testing.T) {
			c.o.device = cmp.Or(c.o.device, "auto")
			c.o.disks = append(c.o.disks, system)
			d, problem := decide(c.o)
			require.Equal(t, c.code, problem.Code)
			require.Equal(t, c.disk, cmp.Or(d, &disk{}).path)
		})
	}
}

func TestLocalDisks_LeavesOutRemoteAndRemovableDisks(t *testing.T) {
	sys := t.TempDir()
	require.NoError(t, os.Mkdir(sys+"/block", 0o755))
	for dir, attribute := range map[string]string{
		"pci0/ata1/host0/block/sda":                   "",
		"pci0/virtio1/block/vda":                      "",
		"pci0/nvme/nvme0/nvme0n1":                     "device/transport=pcie",
		"virtual/nvme-subsystem/nvme-subsys1/nvme1n1": "device/nvme1/transport=pcie",

		"virtual/nvme-subsystem/nvme-subsys2/nvme2n1": "device/nvme2/transport=tcp",
		"virtual/nvme-fabrics/ctl/nvme3/nvme3n1":      "device/transport=tcp",
		"platform/host2/session1/target2/block/sdb":   "",
		"pci0/host3/rport-3:0-0/target3/block/sdc":    "",
		"pci0/usb2/2-1/host4/block/sdd":               "",
		"pci0/ata2/host1/block/sde":                   "removable=1",
		"platform/mmc0/block/mmcblk0":                 "device/type=SD",
		"virtual/block/nbd0":                          "",
		"virtual/block/loop0":                         "",
		"rbd/0/block/rbd0":                            "",
	} {
		dir = sys + "/devices/" + dir
		require.NoError(t, os.MkdirAll(dir+"/device", 0o755))
		require.NoError(t, os.Symlink(dir, sys+"/block/"+filepath.Base(dir)))
		if name, value, ok := strings.Cut(attribute, "="); ok {
			writeFile(t, dir+"/"+name, value)
		}
	}
	found, err := localDisks(sys + "/block")
	require.NoError(t, err)
	require.Equal(t, []string{"/dev/nvme0n1", "/dev/nvme1n1", "/dev/sda", "/dev/vda"}, found)
}

func TestNew_ManagesOnlyMachineThatBootedFromItsDisk(t *testing.T) {
	m := &upgrade.Machine{Run: t.TempDir()}
	require.Nil(t, New(m, ""), "a package installation")
	for report, isManaged := range map[string]bool{
		`"slot": "active", "state_device": "/dev/nvme0n1p5"`: true,
		`"slot": "recovery", "state_device": "/dev/sda4"`:    false,
		`"slot": "active", "state_device": "/dev/loop3"`:     false, // the lab
	} {
		writeFile(t, m.Run+"/boot.json", `{"image": "1", `+report+"}")
		require.Equal(t, isManaged, New(m, "") != nil, report)
	}
}

func TestDecide_LeavesChoiceAmongUnusedDisksToAdmin(t *testing.T) {
	_, problem := decide(observation{device: "auto", hasFiles: true, disks: []disk{{path: "/dev/sdb"}, {path: "/dev/sdc"}}})
	require.Equal(t, "muster os data-disk DISK", problem.Report(nil).Remedy.Commands[0].Line)
}
