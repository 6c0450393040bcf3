// Package boltfile reads bbolt databases that may be damaged. bbolt memory-maps a file and trusts it, so damage crashes
// the process, on open or on a later access.
package boltfile

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"runtime/debug"
	"time"

	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
)

// maxDepth limits the nesting of buckets, which damage can make circular.
const maxDepth = 32

// Walk reads a whole database, and calls visit with the path of each value: its buckets, and then its key. The
// arguments are valid only during the call. Walk returns a [*durable.CorruptError] if the file is damaged or empty.
//
// It reads a copy in memory, because a database that has panicked can be neither closed nor reopened.
func Walk(file string, visit func(path []string, value []byte)) error {
	raw, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err != nil {
		return durable.AsCorrupt(file, err)
	}
	if len(raw) == 0 {
		return &durable.CorruptError{File: file, Reason: "it is empty"}
	}
	fd, err := unix.MemfdCreate("bbolt", unix.MFD_CLOEXEC)
	if err != nil {
		return fmt.Errorf("copy %s: %w", file, err)
	}
	f := os.NewFile(uintptr(fd), file)
	defer f.Close()
	if _, err := f.Write(raw); err != nil {
		return fmt.Errorf("copy %s: %w", file, err)
	}
	return durable.AsCorrupt(file, walkCopy(fmt.Sprintf("/proc/self/fd/%d", fd), visit))
}

func walkCopy(file string, visit func([]string, []byte)) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if fault := recover(); fault != nil {
			err = fmt.Errorf("unreadable page: %v", fault)
		}
	}()
	db, err := bbolt.Open(file, 0o600, &bbolt.Options{ReadOnly: true, Timeout: time.Second})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	err = db.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error { return walkBucket(b, []string{string(name)}, visit) })
	})
	if err != nil {
		return err
	}
	// This comes last: without a stored freelist, bbolt scans the pages in a way whose panics cannot be recovered.
	withFreelist, err := bbolt.Open(file, 0o600, &bbolt.Options{ReadOnly: true, PreLoadFreelist: true, Timeout: time.Second})
	if err != nil {
		return err
	}
	return withFreelist.Close()
}

func walkBucket(b *bbolt.Bucket, path []string, visit func([]string, []byte)) error {
	if len(path) > maxDepth {
		return errors.New("its buckets form a cycle")
	}
	return b.ForEach(func(key, value []byte) error {
		if len(key) > bbolt.MaxKeySize {
			return errors.New("a key is too long")
		}
		if child := b.Bucket(key); child != nil {
			return walkBucket(child, append(path, string(key)), visit)
		}
		_ = crc32.ChecksumIEEE(value) // touches every byte
		visit(append(path, string(key)), value)
		return nil
	})
}
