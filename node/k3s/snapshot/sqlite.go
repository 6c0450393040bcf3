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

// errNotOpen says that nobody has the database open.
var errNotOpen = errors.New("K3s does not use its database now")

// lockedSQLite is an SQLite database that stays as it was at one moment, while others go on writing to it.
//
// SQLite writes what is new to the end of a log ("WAL"). A checkpoint moves that into the database, and once it has
// moved all, the log is written from its beginning again. While the locks here are held neither happens, so both files
// stay as they are up to the last commit. Nobody who writes or reads waits for the locks (sqlite.org/walformat.html).
type lockedSQLite struct{ database, log, index *os.File }

// Where SQLite locks the log's index, in bytes.
const (
	lockCheckpoint = 121
	lockLastReader = 127 // who begins the log again needs the locks of all readers
	lockOpen       = 128 // held while anybody has the database open
)

// Where SQLite locks the database: each connection holds that range for reading. The last one that goes takes it for
// itself, and then deletes the log.
const (
	lockShared     = 0x40000002
	lockSharedSize = 510
)

const (
	sqliteRetryInterval = 10 * time.Millisecond
	// sqliteLockTimeout is more than a checkpoint takes on a slow disk.
	sqliteLockTimeout = 30 * time.Second
)

// withLockedSQLite hands the files of the database in a folder to keep, as they are at one moment. The error wraps errNotOpen if
// nobody has it open.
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
		// A lock for writing takes a file that is open for that.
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

// acquire takes the locks, and returns how many bytes of the log count.
func (db lockedSQLite) acquire(ctx context.Context) (walSize int64, err error) {
	open := unix.Flock_t{Type: unix.F_WRLCK, Start: lockOpen, Len: 1}
	if err := unix.FcntlFlock(db.index.Fd(), unix.F_OFD_GETLK, &open); err != nil {
		return 0, err
	}
	if open.Type == unix.F_UNLCK {
		return 0, errNotOpen // the index is what a power cut left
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

// lock waits until it has the lock. It belongs to the open file: closing another one of the same path leaves it.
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

// committedWALSize asks the index which frame of the log is the last one of a commit.
func (db lockedSQLite) committedWALSize(ctx context.Context) (size int64, err error) {
	const half = 48 // bytes. The index begins with two of these, which are equal unless one is being written
	var head [2 * half]byte
	if err := poll(ctx, func() (bool, error) {
		_, err := db.index.ReadAt(head[:], 0)
		return [half]byte(head[:half]) == [half]byte(head[half:]), err
	}); err != nil {
		return 0, err
	}
	page, frames := int64(binary.NativeEndian.Uint16(head[14:])), int64(binary.NativeEndian.Uint32(head[16:]))
	if page == 1 {
		page = 1 << 16 // which has no room there
	}
	if frames == 0 {
		return 0, nil // all is in the database
	}
	const logHead, frameHead = 32, 24 // bytes
	return logHead + frames*(frameHead+page), nil
}
