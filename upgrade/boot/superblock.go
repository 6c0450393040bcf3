package boot

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
)

var errFileSystem = errors.New("the file system is neither ext4 nor squashfs")

// ext4 superblock, Documentation/filesystems/ext4/super.rst.
const (
	extOffset = 1024
	extMagic  = 0xef53
)

type superblock struct {
	label     string
	uuid      string // in blkid's format
	blocks    uint64
	blockSize uint64 // bytes

	encrypted bool
	fscrypt   bool // directories may be encrypted
	unused    bool // never mounted read-write, and created empty
}

// readExt reads an ext2, ext3 or ext4 superblock, and reports whether there is one.
func readExt(r io.ReaderAt) (superblock, bool) {
	b := make([]byte, 1024)
	if _, err := r.ReadAt(b, extOffset); err != nil || binary.LittleEndian.Uint16(b[0x38:]) != extMagic {
		return superblock{}, false
	}
	shift := binary.LittleEndian.Uint32(b[0x18:])
	if shift > 6 {
		return superblock{}, false
	}
	s := superblock{
		label:     string(b[0x78 : 0x78+16]),
		uuid:      fmt.Sprintf("%x-%x-%x-%x-%x", b[0x68:0x6c], b[0x6c:0x6e], b[0x6e:0x70], b[0x70:0x72], b[0x72:0x78]),
		blocks:    uint64(binary.LittleEndian.Uint32(b[0x4:])),
		blockSize: 1024 << shift,
	}
	inodes, free := binary.LittleEndian.Uint32(b), binary.LittleEndian.Uint32(b[0x10:])
	s.unused = binary.LittleEndian.Uint16(b[0x34:]) == 0 && inodes-free == initialInodes(b)
	s.fscrypt = binary.LittleEndian.Uint32(b[0x60:])&0x10000 != 0 // INCOMPAT_ENCRYPT
	if binary.LittleEndian.Uint32(b[0x60:])&0x80 != 0 {           // INCOMPAT_64BIT
		s.blocks |= uint64(binary.LittleEndian.Uint32(b[0x150:])) << 32
	}
	s.label, _, _ = strings.Cut(s.label, "\x00")
	return s, true
}

// initialInodes returns how many inodes an empty file system with this superblock uses: the reserved ones, lost+found,
// and one for each feature that has a file of its own. Debian 13's mkfs enables the orphan file by default.
func initialInodes(b []byte) uint32 {
	n := binary.LittleEndian.Uint32(b[0x54:])    // s_first_ino, which is lost+found
	for _, offset := range []int{0x26c, 0x280} { // s_prj_quota_inum, s_orphan_file_inum
		if binary.LittleEndian.Uint32(b[offset:]) != 0 {
			n++
		}
	}
	return n
}

// The primary volume descriptor of a CD, ECMA-119 8.4.
const (
	isoOffset   = 16 * 2048
	isoMagic    = "\x01CD001\x01"
	isoLabel    = 40
	isoModified = 830 // 16 digits: year, month, day, hour, minute, second, hundredths
)

// readISO reads an ISO 9660 volume descriptor, and reports whether there is one.
func readISO(r io.ReaderAt) (superblock, bool) {
	b := make([]byte, 1024)
	if _, err := r.ReadAt(b, isoOffset); err != nil || !bytes.HasPrefix(b, []byte(isoMagic)) {
		return superblock{}, false
	}
	d := b[isoModified:]
	return superblock{
		label: strings.TrimRight(string(b[isoLabel:isoLabel+32]), " \x00"),
		uuid:  fmt.Sprintf("%s-%s-%s-%s-%s-%s-%s", d[:4], d[4:6], d[6:8], d[8:10], d[10:12], d[12:14], d[14:16]),
	}, true
}

// The primary LUKS2 header, from version 1.1.2 of the on-disk format specification.
const (
	luksMagic = "LUKS\xba\xbe\x00\x02" // and the version
	luksLabel = 24
	luksUUID  = 168
)

// readLUKS reads a LUKS2 header, and reports whether there is one.
func readLUKS(r io.ReaderAt) (superblock, bool) {
	b := make([]byte, 512)
	if _, err := r.ReadAt(b, 0); err != nil || !bytes.HasPrefix(b, []byte(luksMagic)) {
		return superblock{}, false
	}
	label, _, _ := strings.Cut(string(b[luksLabel:luksLabel+48]), "\x00")
	uuid, _, _ := strings.Cut(string(b[luksUUID:luksUUID+40]), "\x00")
	return superblock{label: label, uuid: uuid, encrypted: true}, true
}

// Content classifies the contents of a partition.
type Content int

// Kinds of content, detected from the first kilobytes.
const (
	Unknown   Content = iota
	Unused            // an ext4 that has never held a file
	Used              // any other ext4
	Encrypted         // LUKS2, open or not
)

// ProbeContent classifies the contents of a device.
func ProbeContent(device string) Content {
	switch s := readDevice(device); {
	case s.encrypted:
		return Encrypted
	case s.unused:
		return Unused
	case s.blockSize != 0:
		return Used
	}
	return Unknown
}

// ExtUUID returns the UUID of the ext4 file system on a device, or "" if it has none or is unreadable.
func ExtUUID(device string) string {
	if s := readDevice(device); s.blockSize != 0 {
		return s.uuid
	}
	return ""
}

// LUKSUUID returns the UUID of the LUKS2 header on a device, or "" if it has none or is unreadable.
func LUKSUUID(device string) string {
	if s := readDevice(device); s.encrypted {
		return s.uuid
	}
	return ""
}

// SupportsFscrypt reports whether the ext4 file system on a device supports encrypted directories.
func SupportsFscrypt(device string) bool { return readDevice(device).fscrypt }

func imageType(r io.ReaderAt) (string, error) {
	magic := make([]byte, 4)
	if _, err := r.ReadAt(magic, 0); err == nil && bytes.Equal(magic, []byte("hsqs")) {
		return "squashfs", nil
	}
	if _, ok := readExt(r); ok {
		return "ext4", nil
	}
	return "", errFileSystem
}

func readDevice(device string) superblock {
	f, err := os.Open(device)
	if err != nil {
		return superblock{} // no media, or the device is gone
	}
	defer f.Close()
	// Try ext4 first: mkfs leaves the first 1024 bytes, and so an old LUKS signature, intact. LUKS overwrites an old
	// ext4 superblock.
	for _, read := range []func(io.ReaderAt) (superblock, bool){readExt, readLUKS, readISO} {
		if s, ok := read(f); ok {
			return s
		}
	}
	return superblock{}
}
