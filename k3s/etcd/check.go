package etcd

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/snap/snappb"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.uber.org/zap"
)

// Check validates the etcd data in dir as etcd does at startup. The error wraps ErrCorrupt if etcd cannot or must not
// start with the data. Any other error is inconclusive, for example after a disk or memory failure.
func Check(dir string) error {
	fail := func(format string, args ...any) error {
		return fmt.Errorf("%w: %w", ErrCorrupt, fmt.Errorf(format, args...))
	}
	if _, err := os.Stat(filepath.Join(dir, "member/wal")); errors.Is(err, fs.ErrNotExist) {
		return nil // it never joined
	}
	files, err := walSegments(dir)
	if err != nil {
		return err
	}
	if len(files) == 0 {
		return fail("the etcd WAL is missing")
	}
	var sum walSummary
	first, from, err := parseSegmentName(files[0])
	if err != nil {
		return err
	}
	for i, path := range files {
		if seq, _, err := parseSegmentName(path); err != nil || seq != first+uint64(i) {
			return fail("the etcd WAL has a gap before %s", filepath.Base(path))
		}
		if err := sum.checkFile(path, i == len(files)-1); err != nil {
			return err
		}
	}
	snapshots := filepath.Join(dir, "member/snap")
	var start walpb.Snapshot
	for _, s := range sum.snapshots {
		path := filepath.Join(snapshots, fmt.Sprintf("%016x-%016x.snap", s.Term, s.Index))
		if s.Index > start.Index && s.Index <= sum.state.Commit && isValidSnapshot(path) {
			start = s
		}
	}
	newest := start.Index
	if newest < from {
		return fail("the etcd WAL starts at entry %d, and no snapshot covers the earlier entries", from)
	}
	applied, err := readDatabase(filepath.Join(snapshots, "db"), func(_, _ []byte) {})
	if err != nil {
		return err
	}
	// A snapshot received from another member has its own database file until etcd adopts it.
	if _, err := os.Stat(filepath.Join(snapshots, fmt.Sprintf("%016x.snap.db", newest))); applied < newest && err != nil {
		return fail("the etcd database ends at entry %d, but the WAL starts after entry %d", applied, newest)
	}
	// etcd would start, but without entries that it acknowledged to other members.
	if applied > max(sum.last, newest) {
		return fail("%w: it ends at entry %d, but the database is at entry %d", ErrTruncated, sum.last, applied)
	}
	return replay(dir, start)
}

func (sum *walSummary) checkFile(path string, newest bool) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	return sum.readFile(file, newest)
}

// replay reads the WAL after a snapshot with the code that etcd starts with. That finds a record whose type is damaged,
// which no checksum covers. Package wal panics on a malformed record, so call it only once the records have been decoded.
func replay(dir string, start walpb.Snapshot) error {
	w, err := wal.OpenForRead(zap.NewNop(), filepath.Join(dir, "member/wal"), start)
	if err != nil {
		return err
	}
	defer w.Close() // it always fails for a WAL that is only read
	member, _, _, err := w.ReadAll()
	switch _, readFailed := errors.AsType[*fs.PathError](err); {
	case readFailed:
		return err
	case err != nil && !errors.Is(err, wal.ErrSnapshotNotFound): // etcd starts without the snapshot's record
		return fmt.Errorf("%w: etcd WAL: %w", ErrCorrupt, err)
	case len(member) == 0:
		return fmt.Errorf("%w: the etcd WAL lacks the member's ID", ErrCorrupt)
	}
	return nil
}

// isValidSnapshot reports whether a snapshot file matches its checksum. etcd ignores those that do not.
func isValidSnapshot(path string) bool {
	text, err := os.ReadFile(path)
	if err != nil {
		return false
	}
	var snapshot snappb.Snapshot
	if snapshot.Unmarshal(text) != nil || len(snapshot.Data) == 0 {
		return false
	}
	return snapshot.Crc == crc32.Checksum(snapshot.Data, crc32.MakeTable(crc32.Castagnoli))
}

// HasKey reports whether the database of the stopped etcd in dir has a revision of a key with that prefix. Like K3s at
// its start, it ignores writes that are only in the log.
func HasKey(dir, prefix string) (found bool, err error) {
	_, err = readDatabase(filepath.Join(dir, "member/snap/db"), func(bucket, value []byte) {
		if string(bucket) != "key" {
			return
		}
		var kv mvccpb.KeyValue
		if kv.Unmarshal(value) == nil && bytes.HasPrefix(kv.Key, []byte(prefix)) {
			found = true
		}
	})
	return found, err
}

// readDatabase reads etcd's whole database, calling visit with each value and its bucket's name. It returns the index
// of the last applied entry, or 0 if the database is empty.
//
// bbolt memory-maps the file and trusts it, so corruption appears as a panic, a fault or unordered keys. The free pages
// are not checked: bbolt does that in its own goroutine, where a panic would crash the agent.
func readDatabase(path string, visit func(bucket, value []byte)) (applied uint64, err error) {
	if info, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) || (err == nil && info.Size() == 0) {
		return 0, nil // etcd rebuilds it from the WAL
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if fault := recover(); fault != nil {
			err = fmt.Errorf("%w: etcd database: %v", ErrCorrupt, fault)
		}
	}()
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: time.Second})
	if errors.Is(err, bolterrors.ErrInvalid) || errors.Is(err, bolterrors.ErrChecksum) || errors.Is(err, bolterrors.ErrVersionMismatch) {
		return 0, fmt.Errorf("%w: etcd database: %w", ErrCorrupt, err)
	}
	if err != nil {
		return 0, fmt.Errorf("open the etcd database: %w", err)
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	err = db.View(func(tx *bbolt.Tx) error {
		if meta := tx.Bucket([]byte("meta")); meta != nil {
			if index := meta.Get([]byte("consistent_index")); len(index) == 8 {
				applied = binary.BigEndian.Uint64(index)
			}
		}
		return tx.ForEach(func(name []byte, bucket *bbolt.Bucket) error {
			var last []byte
			return bucket.ForEach(func(key, value []byte) error {
				if bytes.Compare(last, key) >= 0 && last != nil {
					return fmt.Errorf("%w: etcd database: the keys of %q are out of order", ErrCorrupt, name)
				}
				last = key
				_ = crc32.ChecksumIEEE(value) // fault in the value's pages
				visit(name, value)
				return nil
			})
		})
	})
	return applied, err
}
