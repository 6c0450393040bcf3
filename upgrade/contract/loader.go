package contract

import (
	"debug/pe"
	"encoding/binary"
	"io"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// loaderDir is where an image has GRUB.
const loaderDir = "usr/lib/muster/grub"

// EFILoader returns the name of GRUB for machines with UEFI, in an image for a platform ("linux/arm64"). It is the name by
// which their firmware looks for a loader on a disk that it does not know (UEFI specification 2.10, 3.5.1.1).
func EFILoader(platform string) string {
	if HasBIOS(platform) {
		return "BOOTX64.EFI"
	}
	return "BOOTAA64.EFI"
}

// HasBIOS tells whether machines of a platform can have a BIOS.
func HasBIOS(platform string) bool {
	p, err := v1.ParsePlatform(platform)
	return err != nil || p.Architecture != "arm64"
}

// checkLoaders looks for GRUB, as the machines of the platform start it.
func (c *checker) checkLoaders() {
	platform := c.want.String()
	if HasBIOS(platform) {
		c.require(loaderDir+"/boot.img", c.root.checkFile)
		c.require(loaderDir+"/core.img", c.root.checkFile)
	}
	c.require(loaderDir+"/"+EFILoader(platform), c.root.checkFile)
	for _, name := range []string{EFILoader(platform), "shimx64.efi", "grubx64.efi"} { // the last two are for Secure Boot
		c.checkEFIBinary(loaderDir + "/" + name)
	}
}

// checkEFIBinary says what is wrong with a program that is there: an upgrade puts it where the firmware starts it.
func (c *checker) checkEFIBinary(name string) {
	f, err := c.root.Open(name)
	if err != nil {
		return
	}
	defer f.Close()
	if platform := efiPlatform(f); platform == "" {
		c.failf(name, "is no program for UEFI")
	} else if err := c.checkPlatform(platform); err != nil {
		c.failf(name, "%s", err)
	}
}

// efiPlatform reads what a program for UEFI runs on, "" if the file is none. Linux's kernels are such programs, too.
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
