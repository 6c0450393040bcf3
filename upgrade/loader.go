package upgrade

import (
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/contract"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/rootfs"
)

// Loaders holds the boot loader files of an image.
type Loaders struct {
	// Boot and Core are for BIOS boot. They are nil on platforms without a BIOS.
	Boot, Core []byte
	EFI        grub.Files
}

// maxLoaderSize limits each boot loader file, in bytes. The boot partitions are small.
const maxLoaderSize = 32 * mib

// ReadLoaders reads the boot loader for a platform from an image's tree.
func ReadLoaders(tree, platform string) (l Loaders, err error) {
	read := func(name string) ([]byte, error) { return ReadLoader(tree, name) }
	if contract.HasBIOS(platform) {
		l.Boot, err = read("boot.img")
		if err == nil {
			l.Core, err = read("core.img")
		}
	}
	if err == nil {
		l.EFI, err = grub.Loaders(contract.EFILoader(platform), read)
	}
	return l, err
}

// ReadLoader reads one boot loader file from an image's tree.
func ReadLoader(tree, name string) ([]byte, error) {
	return rootfs.ReadFile(tree, "usr/lib/muster/grub/"+name, maxLoaderSize)
}

// loaderDevices are the devices that hold this machine's boot loader; "" if absent.
type loaderDevices struct {
	disk string // the BIOS loads its first sector, and then the bios partition
	bios string
	efi  string
}

// updateLoader installs the boot loader from the image that will boot next. In a rollout, a new boot loader is
// therefore tested on the canary machine first, like the image.
func (t transition) updateLoader(devices loaderDevices, platform string) error {
	if devices.efi == "" && devices.bios == "" {
		return nil
	}
	var next Loaders
	err := WithSlot(t.path(transitionSlot), false, func(tree string) (err error) {
		next, err = ReadLoaders(tree, platform)
		return err
	})
	if err == nil {
		err = errors.Join(devices.writeEFI(next), devices.writeBIOS(next))
	}
	if err == nil {
		t.o.step("boot loader")
	}
	return err
}

func (p loaderDevices) writeEFI(l Loaders) error {
	if p.efi == "" {
		return nil
	}
	if secureBootEnabled() && !isTrusted(l.EFI) {
		return errors.New("the firmware would reject the new boot loader, because Secure Boot is enabled")
	}
	// O_EXCL fails if a user has mounted the partition, in which case the kernel could overwrite these changes.
	f, err := os.OpenFile(p.efi, os.O_RDWR|unix.O_EXCL, 0)
	if err != nil {
		return err
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err == nil {
		err = l.EFI.Replace(f, size)
	}
	return errors.Join(err, f.Close())
}

func (p loaderDevices) writeBIOS(l Loaders) error {
	if p.bios == "" || l.Boot == nil {
		return nil
	}
	begin, beginErr := boot.ReadSysfsUint(p.bios, "start")
	sectors, sectorsErr := boot.ReadSysfsUint(p.bios, "size")
	if err := errors.Join(beginErr, sectorsErr); err != nil {
		return err
	}
	f, err := os.OpenFile(p.disk, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(grub.UpdateBIOS(f, l.Boot, l.Core, begin, sectors), f.Close())
}
