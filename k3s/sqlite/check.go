// Package sqlite checks the structure of an SQLite database without changing it (sqlite.org/fileformat.html).
//
// SQLite itself cannot do that: it takes an empty file for a new database, deletes that file's write-ahead log, and
// notices a damaged page only when a query reads it. The format has no checksums, so a changed value goes unnoticed.
package sqlite

import (
	"encoding/binary"
	"errors"
	"fmt"
)

var (
	// ErrMalformed means that some rows or index entries cannot be read.
	ErrMalformed = errors.New("the SQLite database is malformed")
	// ErrEmpty means that no table has a row.
	ErrEmpty = errors.New("the SQLite database is empty")
)

// The types of b-tree pages.
const (
	indexInterior = 2
	tableInterior = 5
	indexLeaf     = 10
	tableLeaf     = 13
)

// schemaPage is the root of the table that lists all other b-trees.
const schemaPage = 1

// Check reads every b-tree of a database that no process writes to. An error that wraps neither [ErrMalformed] nor
// [ErrEmpty] is inconclusive.
func Check(path string) error {
	db, err := open(path)
	if err != nil {
		return err
	}
	defer db.close()
	var roots []uint32
	if err := db.walk(schemaPage, func(record []byte) {
		if root := rootPage(record); root != 0 { // views and triggers have none
			roots = append(roots, root)
		}
	}); err != nil {
		return err
	}
	rows := 0
	for _, root := range roots {
		if err := db.walk(root, func([]byte) { rows++ }); err != nil {
			return err
		}
	}
	if rows == 0 {
		return ErrEmpty
	}
	return nil
}

func malformed(page uint32) error { return fmt.Errorf("%w at page %d", ErrMalformed, page) }

// walk reads a b-tree, and calls visit with the start of each record.
func (db *database) walk(root uint32, visit func(record []byte)) error {
	for pending := []uint32{root}; len(pending) > 0; {
		children, err := db.readNode(pending[0], visit)
		if err != nil {
			return err
		}
		pending = append(pending[1:], children...)
	}
	return nil
}

func (db *database) readNode(number uint32, visit func(record []byte)) (children []uint32, _ error) {
	page, err := db.claim(number)
	if err != nil {
		return nil, err
	}
	header := cursor{rest: page}
	if number == schemaPage {
		header.skip(headerSize)
	}
	kind := header.uint(1)
	header.skip(2)
	cells := header.uint(2)
	header.skip(3)
	isInterior := kind == indexInterior || kind == tableInterior
	if isInterior {
		children = append(children, header.uint(4))
	} else if kind != indexLeaf && kind != tableLeaf {
		return nil, malformed(number)
	}
	for range cells {
		cell := cursor{rest: page}
		cell.skip(uint64(header.uint(2)))
		if isInterior {
			children = append(children, cell.uint(4))
		}
		if kind != tableInterior {
			err = db.readPayload(&cell, kind, visit)
		}
		if header.overrun || cell.overrun {
			return nil, malformed(number)
		}
		if err != nil {
			return nil, err
		}
	}
	return children, nil
}

// readPayload reads a cell's record and its overflow pages. The formulas are those of section 1.6.
func (db *database) readPayload(cell *cursor, kind uint32, visit func(record []byte)) error {
	size := cell.varint()
	usable := uint64(db.usableSize)
	minLocal := (usable-12)*32/255 - 23
	maxLocal := (usable-12)*64/255 - 23
	if kind == tableLeaf {
		cell.varint() // the row ID
		maxLocal = usable - 35
	}
	if size <= maxLocal {
		visit(cell.skip(size))
		return nil
	}
	perPage := usable - 4
	local := minLocal + (size-minLocal)%perPage
	if local > maxLocal {
		local = minLocal
	}
	visit(cell.skip(local))
	next := cell.uint(4)
	for left := size - local; left > 0; left -= min(left, perPage) {
		page, err := db.claim(next)
		if err != nil {
			return err
		}
		next = binary.BigEndian.Uint32(page)
	}
	return nil
}

// rootPage returns the fourth column of a schema record. The first three are text.
func rootPage(record []byte) uint32 {
	const firstTextType, int32Type = 13, 4
	header := cursor{rest: record}
	body := cursor{rest: record}
	body.skip(header.varint())
	for range 3 {
		body.skip((header.varint() - firstTextType) / 2)
	}
	if size := header.varint(); size <= int32Type {
		return body.uint(size)
	}
	return 0
}

// cursor decodes big-endian fields. Beyond the end, it sets overrun and returns zeros.
type cursor struct {
	rest    []byte
	overrun bool
}

func (c *cursor) skip(size uint64) (skipped []byte) {
	if size > uint64(len(c.rest)) {
		*c = cursor{overrun: true}
		return nil
	}
	skipped = c.rest[:size]
	c.rest = c.rest[size:]
	return skipped
}

func (c *cursor) uint(size uint64) (value uint32) {
	for _, b := range c.skip(size) {
		value = value<<8 | uint32(b)
	}
	return value
}

func (c *cursor) varint() (value uint64) {
	for range 8 {
		b := uint64(c.uint(1))
		value = value<<7 | b&0x7f
		if b < 0x80 {
			return value
		}
	}
	return value<<8 | uint64(c.uint(1))
}
