package sqlite

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"maps"
	"math/bits"
	"os"
)

// Sizes are in bytes.
const (
	magic       = "SQLite format 3\x00"
	headerSize  = 100
	minPageSize = 512

	walHeaderSize   = 32
	frameHeaderSize = 24
)

// database reads the pages of the last committed transaction.
type database struct {
	file, wal            *os.File // wal may be nil
	pageSize, usableSize int64
	inWAL                map[uint32]int64 // the offsets of the pages that supersede those in file
	claimed              map[uint32]bool
}

func open(path string) (_ *database, err error) {
	db := &database{inWAL: map[uint32]int64{}, claimed: map[uint32]bool{}}
	if db.file, err = os.Open(path); err != nil {
		return nil, err
	}
	if err = db.readHeader(); err == nil {
		err = db.readWAL(path + "-wal")
	}
	if err != nil {
		db.close()
		return nil, err
	}
	return db, nil
}

func (db *database) close() { _, _ = db.file.Close(), db.wal.Close() } // read-only

func (db *database) readHeader() error {
	header := make([]byte, headerSize)
	n, err := db.file.ReadAt(header, 0)
	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return err
	case n <= 1: // SQLite also takes one byte for an empty file
		return ErrEmpty
	}
	db.pageSize = int64(binary.BigEndian.Uint16(header[16:]))
	if db.pageSize == 1 {
		db.pageSize = 1 << 16
	}
	db.usableSize = db.pageSize - int64(header[20])
	isPageSize := db.pageSize >= minPageSize && bits.OnesCount64(uint64(db.pageSize)) == 1
	if !bytes.HasPrefix(header, []byte(magic)) || !isPageSize {
		return malformed(schemaPage)
	}
	return nil
}

// readWAL indexes the committed frames. Like SQLite, it ignores everything from the first invalid one (section 4).
func (db *database) readWAL(path string) (err error) {
	if db.wal, err = os.Open(path); err != nil {
		return ignore(err, fs.ErrNotExist)
	}
	header := make([]byte, walHeaderSize)
	frame := make([]byte, frameHeaderSize+db.pageSize)
	if _, err := db.wal.ReadAt(header, 0); err != nil {
		return ignore(err, io.EOF)
	}
	sum := checksum{order: binary.LittleEndian}
	if header[3]&1 == 1 {
		sum.order = binary.BigEndian
	}
	sum.add(header[:24])
	if !sum.equals(header[24:]) {
		return nil
	}
	salt := header[16:24]
	uncommitted := map[uint32]int64{}
	for offset := int64(walHeaderSize); ; offset += int64(len(frame)) {
		if _, err := db.wal.ReadAt(frame, offset); err != nil {
			return ignore(err, io.EOF)
		}
		sum.add(frame[:8])
		sum.add(frame[frameHeaderSize:])
		if !bytes.Equal(frame[8:16], salt) || !sum.equals(frame[16:]) {
			return nil
		}
		uncommitted[binary.BigEndian.Uint32(frame)] = offset + frameHeaderSize
		if isCommit := binary.BigEndian.Uint32(frame[4:]) != 0; isCommit {
			maps.Copy(db.inWAL, uncommitted)
			clear(uncommitted)
		}
	}
}

func ignore(err, harmless error) error {
	if errors.Is(err, harmless) {
		return nil
	}
	return err
}

// claim returns the usable part of a page. In an intact database, only one pointer leads to it.
func (db *database) claim(number uint32) ([]byte, error) {
	if number == 0 || db.claimed[number] {
		return nil, malformed(number)
	}
	db.claimed[number] = true
	file := db.file
	offset := int64(number-1) * db.pageSize
	if at, ok := db.inWAL[number]; ok {
		file = db.wal
		offset = at
	}
	page := make([]byte, db.usableSize)
	_, err := file.ReadAt(page, offset)
	if errors.Is(err, io.EOF) {
		return nil, malformed(number)
	}
	return page, err
}

// checksum is the running checksum of a write-ahead log.
type checksum struct {
	order binary.ByteOrder
	a, b  uint32
}

func (c *checksum) add(data []byte) {
	for ; len(data) > 0; data = data[8:] {
		c.a += c.order.Uint32(data) + c.b
		c.b += c.order.Uint32(data[4:]) + c.a
	}
}

func (c *checksum) equals(stored []byte) bool {
	return binary.BigEndian.Uint64(stored) == uint64(c.a)<<32|uint64(c.b)
}
