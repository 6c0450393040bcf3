package contract

import (
	"debug/pe"
	"encoding/binary"
	"io"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// loaderDir is the directory of GRUB in an image.
const loaderDir = "usr/lib/muster/grub"

const restoreLoader = "to restore GRUB, run /usr/lib/muster/adopt from a Muster OS image"

// EFILoader returns the file name of GRUB for UEFI on a platform ("linux/arm64"). It is the firmware's default name for
// removable media (UEFI specification 2.10, 3.5.1.1).
func EFILoader(platform string) string {
	if HasBIOS(platform) {
		return "BOOTX64.EFI"
	}
	return "BOOTAA64.EFI"
}

// HasBIOS reports whether machines of a platform can have a BIOS.
func HasBIOS(platform string) bool {
	p, err := v1.ParsePlatform(platform)
	return err != nil || p.Architecture != "arm64"
}

// checkLoaders checks the GRUB files that the platform needs.
func (c *checker) checkLoaders() {
	platform := c.want.String()
	if HasBIOS(platform) {
		c.require(loaderDir+"/boot.img", c.root.checkFile, restoreLoader)
		c.require(loaderDir+"/core.img", c.root.checkFile, restoreLoader)
	}
	c.require(loaderDir+"/"+EFILoader(platform), c.root.checkFile, restoreLoader)
	for _, name := range []string{EFILoader(platform), "shimx64.efi", "grubx64.efi"} { // the last two are for Secure Boot
		c.checkEFIBinary(loaderDir + "/" + name)
	}
}

// checkEFIBinary checks that the file, if it exists, is a UEFI executable for the platform. Upgrades install it on the
// EFI system partition.
func (c *checker) checkEFIBinary(name string) {
	f, err := c.root.Open(name)
	if err != nil {
		return
	}
	defer f.Close()
	if platform := efiPlatform(f); platform == "" {
		c.failf(name, "is not a UEFI executable; %s", restoreLoader)
	} else if err := c.checkPlatform(platform); err != nil {
		c.failf(name, "%s", err)
	}
}

// efiPlatform returns the platform of a UEFI executable, such as a Linux kernel, or "" for any other file.
func efiPlatform(exe io.ReaderAt) string {
	start := make([]byte, 64)
	if _, err := exe.ReadAt(start, 0); err != nil || string(start[:2]) != "MZ" {
		return ""
	}
	header := make([]byte, 6) // PE format: the signature, and the machine
	offset := int64(binary.LittleEndian.Uint32(start[0x3c:]))
	if _, err := exe.ReadAt(header, offset); err != nil || string(header[:4]) != "PE\x00\x00" {
		return ""
	}
	platforms := map[uint16]string{pe.IMAGE_FILE_MACHINE_AMD64: "linux/amd64", pe.IMAGE_FILE_MACHINE_ARM64: "linux/arm64"}
	return platforms[binary.LittleEndian.Uint16(header[4:])]
}
