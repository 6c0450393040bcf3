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

var errFileSystem = errors.New("neither ext4 nor squashfs")

// ext4 superblock, Documentation/filesystems/ext4/super.rst.
const (
	extOffset = 1024
	extMagic  = 0xef53
)

type superblock struct {
	label     string
	uuid      string // as blkid writes it
	blocks    uint64
	blockSize uint64 // bytes

	encrypted bool
	fscrypt   bool // some of them may be encrypted
	unused    bool // nobody has mounted it to write, and nothing was put into it when it was made
}

// readExt returns false for what is no ext2, 3 or 4.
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
	first := binary.LittleEndian.Uint32(b[0x54:])
	s.unused = binary.LittleEndian.Uint16(b[0x34:]) == 0 && inodes-free == first // the first is lost+found
	s.fscrypt = binary.LittleEndian.Uint32(b[0x60:])&0x10000 != 0                // INCOMPAT_ENCRYPT
	if binary.LittleEndian.Uint32(b[0x60:])&0x80 != 0 {                          // INCOMPAT_64BIT
		s.blocks |= uint64(binary.LittleEndian.Uint32(b[0x150:])) << 32
	}
	s.label, _, _ = strings.Cut(s.label, "\x00")
	return s, true
}

// The primary volume descriptor of a CD, ECMA-119 8.4.
const (
	isoOffset   = 16 * 2048
	isoMagic    = "\x01CD001\x01"
	isoLabel    = 40
	isoModified = 830 // 16 digits: year, month, day, hour, minute, second, hundredths
)

// readISO returns false for what is no CD, nor a stick that the image of one was written to.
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

// The first header of LUKS2, of its on-disk format specification 1.1.2.
const (
	luksMagic = "LUKS\xba\xbe\x00\x02" // and the version
	luksLabel = 24
	luksUUID  = 168
)

// readLUKS returns false for what is not encrypted in the way that a partition of ours is.
func readLUKS(r io.ReaderAt) (superblock, bool) {
	b := make([]byte, 512)
	if _, err := r.ReadAt(b, 0); err != nil || !bytes.HasPrefix(b, []byte(luksMagic)) {
		return superblock{}, false
	}
	label, _, _ := strings.Cut(string(b[luksLabel:luksLabel+48]), "\x00")
	uuid, _, _ := strings.Cut(string(b[luksUUID:luksUUID+40]), "\x00")
	return superblock{label: label, uuid: uuid, encrypted: true}, true
}

// Content is what a partition of ours may hold.
type Content int

// What its first kilobytes tell.
const (
	Unknown   Content = iota
	Unused            // an ext4 that was made, and in which no file ever was
	Used              // any other ext4
	Encrypted         // LUKS2, open or not
)

// ProbeContent looks at a device.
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

// SupportsFscrypt tells whether the ext4 on a device takes encrypted folders.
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
		return superblock{} // no medium, or gone again
	}
	defer f.Close()
	// ext4 first: mkfs leaves the first 1024 bytes alone, and with them the name of a LUKS that was there before. LUKS
	// leaves nothing of an ext4.
	for _, read := range []func(io.ReaderAt) (superblock, bool){readExt, readLUKS, readISO} {
		if s, ok := read(f); ok {
			return s
		}
	}
	return superblock{}
}
