package snapshot

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// errNotOpen means that no process has the database open.
var errNotOpen = errors.New("K3s does not have its database open")

// lockedSQLite is a consistent view of an SQLite database that other processes keep writing to.
//
// SQLite appends commits to its WAL. A checkpoint copies them into the database, and after a complete checkpoint the
// WAL restarts from the beginning. The locks held here prevent both, so both files are stable up to the last commit.
// They block neither readers nor writers (sqlite.org/walformat.html).
type lockedSQLite struct{ database, log, index *os.File }

// Byte offsets of SQLite's locks in the WAL index.
const (
	lockCheckpoint = 121
	lockLastReader = 127 // restarting the WAL requires all reader locks
	lockOpen       = 128 // held while the database is open
)

// The byte range of SQLite's shared lock on the database. Each connection read-locks it. The last one to close
// write-locks it and deletes the WAL.
const (
	lockShared     = 0x40000002
	lockSharedSize = 510
)

const (
	sqliteRetryInterval = 10 * time.Millisecond
	// sqliteLockTimeout is more than a checkpoint takes on a slow disk.
	sqliteLockTimeout = 30 * time.Second
)

// withLockedSQLite calls visit with a consistent view of each database file in dir. The error wraps errNotOpen if no
// process has the database open.
func withLockedSQLite(ctx context.Context, dir string, visit func(name string, content io.Reader) error) (err error) {
	var db lockedSQLite
	defer func() {
		for _, file := range []*os.File{db.index, db.log, db.database} {
			if file != nil {
				err = errors.Join(err, file.Close())
			}
		}
		if err != nil {
			err = fmt.Errorf("copy K3s's database: %w", err)
		}
	}()
	for name, file := range map[string]**os.File{"state.db": &db.database, "state.db-wal": &db.log, "state.db-shm": &db.index} {
		// A write lock requires a file that is open for writing.
		if *file, err = os.OpenFile(filepath.Join(dir, name), os.O_RDWR, 0); errors.Is(err, fs.ErrNotExist) {
			return errNotOpen
		}
		if err != nil {
			return err
		}
	}
	walSize, err := db.acquire(ctx)
	if err == nil {
		err = visit("state.db", db.database)
	}
	if err == nil && walSize > 0 {
		err = visit("state.db-wal", io.LimitReader(db.log, walSize))
	}
	return err
}

// acquire takes the locks and returns the committed size of the WAL in bytes.
func (db lockedSQLite) acquire(ctx context.Context) (walSize int64, err error) {
	open := unix.Flock_t{Type: unix.F_WRLCK, Start: lockOpen, Len: 1}
	if err := unix.FcntlFlock(db.index.Fd(), unix.F_OFD_GETLK, &open); err != nil {
		return 0, err
	}
	if open.Type == unix.F_UNLCK {
		return 0, errNotOpen // the index is stale, from a power cut
	}
	ctx, cancel := context.WithTimeout(ctx, sqliteLockTimeout)
	defer cancel()
	for _, l := range []struct {
		file *os.File
		lock unix.Flock_t
	}{
		{db.database, unix.Flock_t{Type: unix.F_RDLCK, Start: lockShared, Len: lockSharedSize}},
		{db.index, unix.Flock_t{Type: unix.F_RDLCK, Start: lockOpen, Len: 1}},
		{db.index, unix.Flock_t{Type: unix.F_WRLCK, Start: lockCheckpoint, Len: 1}},
		{db.index, unix.Flock_t{Type: unix.F_RDLCK, Start: lockLastReader, Len: 1}},
	} {
		if err := lock(ctx, l.file, l.lock); err != nil {
			return 0, err
		}
	}
	return db.committedWALSize(ctx)
}

// lock waits for an open file description lock, which is not released when another descriptor of the same path is
// closed.
func lock(ctx context.Context, file *os.File, l unix.Flock_t) error {
	return poll(ctx, func() (done bool, err error) {
		err = unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &l)
		if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES) {
			return false, nil
		}
		return true, err
	})
}

func poll(ctx context.Context, try func() (done bool, err error)) error {
	tick := time.NewTicker(sqliteRetryInterval)
	defer tick.Stop()
	for {
		if done, err := try(); done || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
}

// committedWALSize returns the WAL's size up to its last commit frame, according to the WAL index.
func (db lockedSQLite) committedWALSize(ctx context.Context) (size int64, err error) {
	const half = 48 // bytes; the index starts with two headers, which differ only during a write
	var head [2 * half]byte
	if err := poll(ctx, func() (bool, error) {
		_, err := db.index.ReadAt(head[:], 0)
		return [half]byte(head[:half]) == [half]byte(head[half:]), err
	}); err != nil {
		return 0, err
	}
	page, frames := int64(binary.NativeEndian.Uint16(head[14:])), int64(binary.NativeEndian.Uint32(head[16:]))
	if page == 1 {
		page = 1 << 16 // 65536 does not fit in 16 bits
	}
	if frames == 0 {
		return 0, nil // everything is in the database
	}
	const logHead, frameHead = 32, 24 // bytes
	return logHead + frames*(frameHead+page), nil
}
