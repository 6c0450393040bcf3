package upgrade

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// USBDrive is a file system on a disk that people plug in: a stick, a memory card, another disk on USB.
type USBDrive struct {
	Device string
	// Sequence tells one disk from the next one at the same place.
	Sequence string
}

// USBDrives returns those that are plugged into this machine.
func USBDrives() []USBDrive { return listUSBDrives("/sys/block") }

func listUSBDrives(kernel string) (all []USBDrive) {
	disks, _ := os.ReadDir(kernel) // without it there are none
	for _, disk := range disks {
		sys := filepath.Join(kernel, disk.Name())
		// Readers without a card have no size. Nobody has an image on a CD or a floppy.
		cdOrFloppy := strings.HasPrefix(disk.Name(), "sr") || strings.HasPrefix(disk.Name(), "fd")
		if cdOrFloppy || !IsRemovable(sys) || SysfsAttribute(sys, "size") == "0" {
			continue
		}
		sequence := SysfsAttribute(sys, "diskseq")
		partitions, _ := filepath.Glob(filepath.Join(sys, "*", "partition")) // the pattern is right
		for _, p := range partitions {
			all = append(all, USBDrive{"/dev/" + filepath.Base(filepath.Dir(p)), sequence})
		}
		if len(partitions) == 0 {
			all = append(all, USBDrive{"/dev/" + disk.Name(), sequence})
		}
	}
	return all
}

// USBFingerprint names the sticks in this machine, "" without any. Another stick has another name.
func USBFingerprint() string {
	var all []string
	for _, d := range USBDrives() {
		all = append(all, d.Device+" "+d.Sequence)
	}
	return strings.Join(all, ", ")
}

// IsRemovable tells whether people plug a disk in, by its folder in /sys. It knows disks on USB and memory cards, too:
// most of them do not call themselves removable.
func IsRemovable(sys string) bool {
	at, _ := os.Readlink(sys) // of one that is gone nobody asks
	if strings.Contains(at, "/devices/virtual/") {
		return false // a loop device, for example: there may be a hundred, and the agent looks every few seconds
	}
	return SysfsAttribute(sys, "removable") == "1" || SysfsAttribute(sys, "device/type") == "SD" || strings.Contains(at, "/usb")
}

// SysfsAttribute reads what the kernel says of a device, by its folder in /sys; "" if it says nothing.
func SysfsAttribute(sys, name string) string {
	text, _ := os.ReadFile(filepath.Join(sys, name)) // most devices lack most files
	return strings.TrimSpace(string(text))
}

// Mount mounts the stick for as long as do runs. Nothing is written to it, and nothing on it can run here. A stranger may
// have made its file system to attack the kernel, so ext4, whose driver is large and trusts its disks, is only for kernels
// without FAT: tests run on such.
func (d USBDrive) Mount(fn func(dir string) error) (err error) {
	const attributes = unix.MOUNT_ATTR_RDONLY | unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV | unix.MOUNT_ATTR_NOEXEC
	v, err := mountAs("vfat", attributes, d.Device, "ro")
	if errors.Is(err, unix.ENODEV) { // without noload a journal would be written back
		v, err = mountAs("ext4", attributes, d.Device, "ro", "noload")
	} else if err != nil {
		v, err = mountAs("exfat", attributes, d.Device, "ro")
	}
	if err != nil {
		return fmt.Errorf("%s has no FAT or exFAT that can be mounted: %w", d.Device, err)
	}
	defer func() { err = errors.Join(err, v.unmount()) }()
	return fn(v.dir())
}
