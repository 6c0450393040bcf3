package upgrade

import (
	"os"
	"path/filepath"

	"github.com/muster-edge/muster/upgrade/boot"
)

// deviceFinder finds the partitions of the disk that the machine was started from.
type deviceFinder struct {
	sysfs      string // /sys/class/block
	linkDir    string // /dev/disk
	bootDevice string // a device on that disk; empty when nobody said
}

// device returns a partition of that disk by its name: labels may be there twice, with an old disk beside the new one,
// and a file system in whose making the power failed has none. Without such a partition the label decides.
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

// loader returns where the boot loader is. A disk that somebody else has partitioned has his.
func (f deviceFinder) loader() (p loaderDevices) {
	p.efi, p.bios = boot.SiblingPartition(f.sysfs, f.bootDevice, "efi"), boot.SiblingPartition(f.sysfs, f.bootDevice, "bios")
	if partition, err := filepath.EvalSymlinks(filepath.Join(f.sysfs, filepath.Base(p.bios))); p.bios != "" && err == nil {
		p.disk = "/dev/" + filepath.Base(filepath.Dir(partition))
	}
	return p
}
