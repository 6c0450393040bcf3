package snapshot

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/snapshot/archive"
	"github.com/muster-edge/muster/k3s/sqlite"
	"github.com/muster-edge/muster/k3s/upstream"
)

// tokenFile is the server token's file in a snapshot.
const tokenFile = archive.TokenFile

// etcdFile is the data file of an etcd snapshot.
const etcdFile = "etcd-snapshot"

// datastoreFiles are the files to copy, relative to upstream.DatabaseDir. The first exists if the datastore does.
// etcd's database has everything that was committed at shutdown; its WAL is at most 100 ms ahead. After a power cut,
// SQLite's WAL has commits that are not in its database yet.
var datastoreFiles = map[Kind][]string{
	Etcd:   {"etcd/member/snap/db"},
	SQLite: {"state.db", "state.db-wal"},
}

// Kind returns the kind of the local datastore. The error wraps ErrNotFound if there is none.
func (s Store) Kind() (Kind, error) {
	kind, _, err := s.statDatastore()
	return kind, err
}

// CheckSpace returns an error if another snapshot of the local datastore does not fit without evicting any.
func (s Store) CheckSpace() error {
	_, size, err := s.statDatastore()
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	if err == nil {
		err = os.MkdirAll(s.Root+Dir, 0o700)
	}
	if err == nil {
		err = s.ensureSpace(size, false, false)
	}
	return err
}

// statDatastore returns the kind of the local datastore and the size of a copy in bytes.
func (s Store) statDatastore() (kind Kind, size int64, err error) {
	for _, kind := range []Kind{SQLite, Etcd} { // SQLite first: during a migration, etcd is incomplete
		size := int64(0)
		for _, name := range datastoreFiles[kind] {
			info, err := os.Stat(filepath.Join(s.Root+upstream.DatabaseDir, name))
			if errors.Is(err, fs.ErrNotExist) {
				break
			}
			if err != nil {
				return "", 0, err
			}
			size += info.Size()
		}
		if size > 0 {
			return kind, size, nil
		}
	}
	return "", 0, fmt.Errorf("K3s datastore: %w", ErrNotFound)
}

// SaveOffline takes a snapshot of a stopped K3s's datastore. The error wraps ErrNotFound if there is no datastore.
func (s Store) SaveOffline(snap Snapshot) (_ Snapshot, err error) {
	var size int64
	if snap.Kind, size, err = s.statDatastore(); err != nil {
		return Snapshot{}, err
	}
	from := s.Root + upstream.DatabaseDir
	snap.Taken = lastChanged(from, datastoreFiles[snap.Kind]) // the data is old if the machine was off for months
	return s.create(snap, size, func(dir string) error {
		if err := s.copyToken(dir); err != nil {
			return err
		}
		if snap.Kind == SQLite {
			return copySQLite(from, dir)
		}
		return copyEtcd(filepath.Join(from, datastoreFiles[Etcd][0]), filepath.Join(dir, etcdFile))
	})
}

// lastChanged returns the latest modification time of the named files. SQLite's database changes only at a checkpoint.
func lastChanged(dir string, names []string) (last time.Time) {
	for _, name := range names {
		if info, err := os.Stat(filepath.Join(dir, name)); err == nil && info.ModTime().After(last) {
			last = info.ModTime()
		}
	}
	return last
}

func (s Store) copyToken(dir string) error {
	err := copyFile(s.Root+upstream.ServerToken, filepath.Join(dir, tokenFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// copyRunning writes a consistent copy of a running K3s's datastore to dir and returns the file names. It does not sync
// them.
func (s Store) copyRunning(
	ctx context.Context, kind Kind, dir string, etcd func(io.Writer) error,
) (names []string, err error) {
	write := func(name string, content func(io.Writer) error) error {
		file, err := os.OpenFile(filepath.Join(dir, name), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err != nil {
			return err
		}
		names = append(names, name)
		return errors.Join(content(file), file.Close())
	}
	if kind == Etcd {
		err = write(etcdFile, etcd)
	} else {
		err = withLockedSQLite(ctx, s.Root+upstream.DatabaseDir, func(name string, content io.Reader) error {
			return write(name, func(w io.Writer) error { _, err := io.Copy(w, content); return err })
		})
	}
	if err == nil { // a damaged copy must not displace a good one
		err = verifyCopy(kind, dir)
	}
	if err == nil {
		err = s.copyToken(dir)
	}
	if err != nil {
		return nil, err
	}
	if _, err := os.Stat(filepath.Join(dir, tokenFile)); err == nil {
		names = append(names, tokenFile)
	}
	return names, nil
}

// verifyCopy returns an error unless dir has an intact datastore of this kind.
func verifyCopy(kind Kind, dir string) error {
	if kind == Etcd {
		return Verify(filepath.Join(dir, etcdFile))
	}
	return sqlite.Check(filepath.Join(dir, datastoreFiles[SQLite][0]))
}

// copyEtcd writes etcd's database in the format of `etcdctl snapshot save`: the database, followed by its SHA-256.
func copyEtcd(from, to string) error {
	return durable.Write(to, 0o600, func(w io.Writer) error {
		sum := sha256.New()
		if err := copyTo(from, io.MultiWriter(w, sum)); err != nil {
			return err
		}
		_, err := w.Write(sum.Sum(nil))
		return err
	})
}

func copyFile(from, to string) error {
	return durable.Write(to, 0o600, func(w io.Writer) error { return copyTo(from, w) })
}

// copyTo copies the file at path to a writer.
func copyTo(path string, to io.Writer) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := io.Copy(to, file); err != nil {
		return fmt.Errorf("copy %s: %w", path, err)
	}
	return nil
}

// bbolt's page size is a multiple of etcdSectorSize, so the file size reveals an appended checksum
// (go.etcd.io/etcd/etcdutl/v3/snapshot).
const etcdSectorSize = 512

// Verify returns an error unless the file is an intact etcd snapshot.
func Verify(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	size := info.Size() - sha256.Size
	if size <= 0 || size%etcdSectorSize != 0 {
		return fmt.Errorf("%s is not an etcd snapshot; decompress it first if it is compressed", filepath.Base(path))
	}
	sum, want := sha256.New(), make([]byte, sha256.Size)
	if _, err := io.CopyN(sum, file, size); err != nil {
		return err
	}
	if _, err := io.ReadFull(file, want); err != nil {
		return err
	}
	if !bytes.Equal(sum.Sum(nil), want) {
		return fmt.Errorf("%s is corrupt: checksum mismatch", filepath.Base(path))
	}
	return nil
}

// Import adds an etcd snapshot that K3s or etcdctl created.
func (s Store) Import(path string, snap Snapshot) (Snapshot, error) {
	if err := Verify(path); err != nil {
		return Snapshot{}, fmt.Errorf("import snapshot: %w", err)
	}
	info, err := os.Stat(path)
	if err != nil {
		return Snapshot{}, fmt.Errorf("import snapshot: %w", err)
	}
	snap.Kind = Etcd
	return s.create(snap, info.Size(), func(dir string) error { return copyFile(path, filepath.Join(dir, etcdFile)) })
}

// ListK3s returns the etcd snapshots that K3s has taken, in the default --etcd-snapshot-dir. They are not in the store
// until they are imported, so the name of each is its path.
func (s Store) ListK3s() (all []Snapshot) {
	paths, _ := filepath.Glob(s.Root + upstream.EtcdSnapshotsDir + "/*") // the pattern is valid
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
			all = append(all, Snapshot{
				Name: strings.TrimPrefix(path, s.Root), Taken: info.ModTime(), Reason: "taken by K3s", Kind: Etcd, Size: info.Size(),
			})
		}
	}
	return all
}

// Newest returns the name and time of the newest snapshot that is neither corrupt nor compressed. For one of K3s's own
// snapshots, the name is its path. The error wraps ErrNotFound if there is none.
func (s Store) Newest() (name string, taken time.Time, err error) {
	all, err := s.List()
	for _, snap := range append(all, s.ListK3s()...) {
		usable := !snap.Corrupt && filepath.Ext(snap.Name) != ".zip"
		if usable && snap.Taken.After(taken) {
			name, taken = snap.Name, snap.Taken
		}
	}
	if name == "" && err == nil {
		err = fmt.Errorf("snapshots: %w", ErrNotFound)
	}
	return name, taken, err
}

func copySQLite(from, to string) error {
	for i, name := range datastoreFiles[SQLite] {
		err := copyFile(filepath.Join(from, name), filepath.Join(to, name))
		if err != nil && (i == 0 || !errors.Is(err, fs.ErrNotExist)) {
			return err
		}
	}
	return nil
}

// EtcdFile verifies an etcd snapshot and returns its path, for K3s to restore.
func (s Store) EtcdFile(snap Snapshot) (string, error) {
	if snap.Kind != Etcd {
		return "", fmt.Errorf("snapshot %s is of type %s, not etcd", snap.Name, snap.Kind)
	}
	path := filepath.Join(s.dir(snap.Name), etcdFile)
	if err := Verify(path); err != nil {
		return "", fmt.Errorf("snapshot %s: %w", snap.Name, err)
	}
	return path, nil
}

// RestoreSQLite replaces a stopped K3s's database with an SQLite snapshot. It is not atomic, and must be repeated after
// a power cut.
func (s Store) RestoreSQLite(snap Snapshot) error {
	fail := func(err error) error { return fmt.Errorf("restore snapshot %s: %w", snap.Name, err) }
	kind, _, err := s.statDatastore()
	if unreadable := err != nil && !errors.Is(err, ErrNotFound); unreadable || kind == Etcd || snap.Kind != SQLite {
		return fail(errors.Join(err, fmt.Errorf("the snapshot is of type %s, but this node's datastore is %s",
			snap.Kind, kind)))
	}
	dir := s.Root + upstream.DatabaseDir
	staging := filepath.Join(dir, "restored") // copy everything before deleting anything
	err = errors.Join(os.RemoveAll(staging), os.MkdirAll(staging, 0o700))
	if err == nil {
		err = copySQLite(s.dir(snap.Name), staging)
	}
	if err != nil {
		return fail(err)
	}
	for _, name := range []string{"state.db-shm", "state.db-wal"} { // they belong to the old database
		if err := durable.RemoveIfExists(filepath.Join(dir, name)); err != nil {
			return fail(err)
		}
	}
	for _, name := range datastoreFiles[SQLite] {
		err := durable.Rename(filepath.Join(staging, name), filepath.Join(dir, name))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fail(err)
		}
	}
	return os.Remove(staging)
}
