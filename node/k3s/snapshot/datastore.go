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
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// tokenFile is the token's in a snapshot.
const tokenFile = "token"

// etcdFile is the one file of an etcd snapshot.
const etcdFile = "etcd-snapshot"

// datastoreFiles are what is copied of a datastore, below databases. The first is there if the datastore is. Etcd's holds all
// that etcd had committed when it ended: its log has not more than the last tenth of a second. SQLite's second holds
// what is to be written into the first yet, after a power cut.
var datastoreFiles = map[Kind][]string{
	Etcd:   {"etcd/member/snap/db"},
	SQLite: {"state.db", "state.db-wal"},
}

// Kind returns of which kind this machine's datastore is. The error wraps ErrNotFound if there is none.
func (s Store) Kind() (Kind, error) {
	kind, _, err := s.statDatastore()
	return kind, err
}

// CheckSpace returns an error if a copy of this machine's datastore does not fit beside the snapshots that are there.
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

// statDatastore returns of which kind this machine's datastore is, and how many bytes a copy takes.
func (s Store) statDatastore() (kind Kind, size int64, err error) {
	for _, kind := range []Kind{SQLite, Etcd} { // while K3s turns one into the other, etcd has a part of the data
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
	return "", 0, fmt.Errorf("K3s's datastore: %w", ErrNotFound)
}

// SaveOffline makes a snapshot of the datastore of a K3s that does not run. The error wraps ErrNotFound if there is none.
func (s Store) SaveOffline(snap Snapshot) (_ Snapshot, err error) {
	var size int64
	if snap.Kind, size, err = s.statDatastore(); err != nil {
		return Snapshot{}, err
	}
	from := s.Root + upstream.DatabaseDir
	snap.Taken = lastChanged(from, datastoreFiles[snap.Kind]) // a machine that was off for months has data of then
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

// copyRunning writes the datastore of a K3s that runs, as it is at one moment, into a folder, and returns which files it
// is. They may not be on the disk yet.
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
		if err = write(etcdFile, etcd); err == nil {
			err = Verify(filepath.Join(dir, etcdFile))
		}
	} else {
		err = withLockedSQLite(ctx, s.Root+upstream.DatabaseDir, func(name string, content io.Reader) error {
			return write(name, func(w io.Writer) error { _, err := io.Copy(w, content); return err })
		})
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

// copyEtcd makes a snapshot of etcd's database as `etcdctl snapshot save` does: the database, and its SHA-256 behind
// it.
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

// copyTo writes what is in a file.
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

// bbolt's pages are a multiple of this, so that a sum behind them shows in the size of the file
// (go.etcd.io/etcd/etcdutl/v3/snapshot).
const etcdSectorSize = 512

// Verify returns an error unless a file is an etcd snapshot, and whole.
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
		return fmt.Errorf("%s is no etcd snapshot (one that is compressed has to be unpacked first)", filepath.Base(path))
	}
	sum, want := sha256.New(), make([]byte, sha256.Size)
	if _, err := io.CopyN(sum, file, size); err != nil {
		return err
	}
	if _, err := io.ReadFull(file, want); err != nil {
		return err
	}
	if !bytes.Equal(sum.Sum(nil), want) {
		return fmt.Errorf("%s is damaged: its checksum is wrong", filepath.Base(path))
	}
	return nil
}

// Import takes an etcd snapshot that K3s or etcdctl made.
func (s Store) Import(path string, snap Snapshot) (Snapshot, error) {
	if err := Verify(path); err != nil {
		return Snapshot{}, fmt.Errorf("take over a snapshot: %w", err)
	}
	info, err := os.Stat(path)
	if err != nil {
		return Snapshot{}, fmt.Errorf("take over a snapshot: %w", err)
	}
	snap.Kind = Etcd
	return s.create(snap, info.Size(), func(dir string) error { return copyFile(path, filepath.Join(dir, etcdFile)) })
}

// Newest returns the name of the newest snapshot that is sound, or the path of one that K3s took by itself, and when it
// was taken. The error wraps ErrNotFound if there is none.
func (s Store) Newest() (name string, taken time.Time, err error) {
	all, err := s.List()
	if err != nil {
		return "", time.Time{}, err
	}
	if i := slices.IndexFunc(all, func(snap Snapshot) bool { return !snap.Corrupt }); i >= 0 {
		name, taken = all[i].Name, all[i].Taken
	}
	candidates, err := filepath.Glob(filepath.Join(s.Root+upstream.DatabaseDir, "snapshots/*"))
	for _, path := range candidates {
		info, statErr := os.Stat(path)
		usable := statErr == nil && info.Mode().IsRegular() && filepath.Ext(path) != ".zip"
		if usable && info.ModTime().After(taken) {
			name, taken = strings.TrimPrefix(path, s.Root), info.ModTime()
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

// EtcdFile returns the path of an etcd snapshot that is whole, for K3s to restore.
func (s Store) EtcdFile(snap Snapshot) (string, error) {
	if snap.Kind != Etcd {
		return "", fmt.Errorf("snapshot %s is of %s", snap.Name, snap.Kind)
	}
	path := filepath.Join(s.dir(snap.Name), etcdFile)
	if err := Verify(path); err != nil {
		return "", fmt.Errorf("snapshot %s: %w", snap.Name, err)
	}
	return path, nil
}

// RestoreSQLite has a K3s that does not run go on with the database of an SQLite snapshot. A power cut leaves a part of it,
// and then it is done again.
func (s Store) RestoreSQLite(snap Snapshot) error {
	fail := func(err error) error { return fmt.Errorf("put back snapshot %s: %w", snap.Name, err) }
	kind, _, err := s.statDatastore()
	if unreadable := err != nil && !errors.Is(err, ErrNotFound); unreadable || kind == Etcd || snap.Kind != SQLite {
		return fail(errors.Join(err, fmt.Errorf("it is of %s, and K3s here keeps its data in %s", snap.Kind, kind)))
	}
	dir := s.Root + upstream.DatabaseDir
	staging := filepath.Join(dir, "restored") // whole before anything goes
	err = errors.Join(os.RemoveAll(staging), os.MkdirAll(staging, 0o700))
	if err == nil {
		err = copySQLite(s.dir(snap.Name), staging)
	}
	if err != nil {
		return fail(err)
	}
	for _, name := range []string{"state.db-shm", "state.db-wal"} { // they belong to the database that goes
		if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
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
