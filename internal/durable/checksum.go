package durable

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrChecksum means that data is not what was written.
var ErrChecksum = errors.New("checksum mismatch")

// AppendChecksum appends the CRC-32C of data to it.
func AppendChecksum(data []byte) []byte {
	return binary.BigEndian.AppendUint32(data, crc32.Checksum(data, castagnoli))
}

// CutChecksum is the inverse of [AppendChecksum]. It returns [ErrChecksum] for any other input.
func CutChecksum(b []byte) ([]byte, error) {
	end := len(b) - crc32.Size
	if end < 0 || crc32.Checksum(b[:end], castagnoli) != binary.BigEndian.Uint32(b[end:]) {
		return nil, ErrChecksum
	}
	return b[:end], nil
}
