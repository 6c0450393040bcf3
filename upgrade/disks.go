package upgrade

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// IsWritableDisk reports whether the block device with this sysfs directory is a physical disk that can be written.
func IsWritableDisk(sys string) bool {
	name := filepath.Base(sys)
	if strings.HasPrefix(name, "sr") || strings.HasPrefix(name, "fd") { // optical and floppy drives
		return false
	}
	if _, err := os.Stat(filepath.Join(sys, "device")); err != nil { // RAM disks, loop and stacked devices
		return false
	}
	return SysfsAttribute(sys, "size") != "0" && // an empty SD card reader
		SysfsAttribute(sys, "ro") != "1" && // the boot areas of an eMMC
		SysfsAttribute(sys, "hidden") != "1" // one of several paths to an NVMe disk
}

// UdevLinks returns the udev symlinks of a device.
func UdevLinks(path string) (names []string) {
	links, _ := filepath.Glob("/dev/disk/by-*/*") // the pattern is a constant
	for _, link := range links {
		if to, err := filepath.EvalSymlinks(link); err == nil && to == path {
			names = append(names, link)
		}
	}
	return names
}

// DiskMatches reports whether the device file of a disk, or one of its udev symlinks, matches pattern.
func DiskMatches(pattern, device string, links []string) bool {
	return slices.ContainsFunc(append([]string{device}, links...), func(name string) bool {
		matched, _ := filepath.Match(pattern, name) // a malformed pattern matches nothing
		return matched || name == pattern
	})
}

// StableDiskName returns a udev symlink that does not change when other disks are attached, or else the device file.
func StableDiskName(device string, links []string) string {
	for _, kind := range []string{"/dev/disk/by-id/", "/dev/disk/by-path/"} {
		for _, name := range links {
			if strings.HasPrefix(name, kind) {
				return name
			}
		}
	}
	return device
}
