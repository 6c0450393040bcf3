package upgrade

import (
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/upgrade/boot"
)

// deviceFinder finds the partitions of the boot disk.
type deviceFinder struct {
	sysfs      string // /sys/class/block
	linkDir    string // /dev/disk
	bootDevice string // a device on the boot disk; empty if unknown
}

// device returns the boot disk's partition with the given name, and falls back to the label. Labels are less reliable:
// an old disk may duplicate them, and a power failure during mkfs leaves none.
func (f deviceFinder) device(label, partition string) string {
	if device := boot.SiblingPartition(f.sysfs, f.bootDevice, partition); device != "" {
		return device
	}
	path := filepath.Join(f.linkDir, "by-label", label)
	if _, err := os.Stat(path); err != nil {
		return filepath.Join(f.linkDir, "by-partlabel", partition)
	}
	return path
}

// loader returns the boot loader's devices. They are empty if another tool partitioned the disk.
func (f deviceFinder) loader() (p loaderDevices) {
	p.efi, p.bios = boot.SiblingPartition(f.sysfs, f.bootDevice, "efi"), boot.SiblingPartition(f.sysfs, f.bootDevice, "bios")
	if partition, err := filepath.EvalSymlinks(filepath.Join(f.sysfs, filepath.Base(p.bios))); p.bios != "" && err == nil {
		p.disk = "/dev/" + filepath.Base(filepath.Dir(partition))
	}
	return p
}
