// Package snapshot stores copies of the local K3s datastore on disk, one directory each, where a wipe does not delete
// them.
//
// An etcd snapshot has the format that `etcdctl snapshot save` and K3s write, so K3s can restore it with or without
// Muster. An SQLite snapshot is a consistent copy of the database files. Both contain the cluster's secrets.
//
// A sealed snapshot is encrypted, so it can be stored on a machine that must not read them; see [Store.Seal].
package snapshot

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gofrs/flock"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
)

const (
	// Dir is the directory of the snapshots.
	Dir = "/var/lib/rancher/k3s/snapshots"
	// metadataFile describes a snapshot. A directory without it is not a snapshot.
	metadataFile = "snapshot.json"
	// maxMetadataSize limits metadataFile, in bytes.
	maxMetadataSize = 64 << 10
	// partialPrefix starts the names of incomplete snapshot directories.
	partialPrefix = ".partial-"
	// maxRetained is the number of unpinned snapshots to keep. It applies separately to sealed and unsealed ones.
	maxRetained = 3
	// maxDaily is the number of days whose first sealed snapshot is also kept. Only days with a snapshot count.
	maxDaily = 7
)

// ErrNotFound means that the snapshot or the datastore does not exist.
var ErrNotFound = errors.New("not found")

// Snapshot is a copy of a datastore.
type Snapshot struct {
	Name string `json:"name"`
	// Taken is when the data was last changed, as far as that is known.
	Taken time.Time `json:"taken"`
	// Cluster is the SHA-256 of the cluster's CA in hex, or "" if unknown.
	Cluster string `json:"cluster,omitempty"`
	// K3s is the version that wrote the data, or "" if unknown.
	K3s string `json:"k3s,omitempty"`
	// Reason describes why the snapshot was taken.
	Reason string `json:"reason"`
	// Pinned exempts the snapshot from automatic pruning.
	Pinned bool `json:"pinned,omitempty"`
	// Manual is set if a user requested the snapshot.
	Manual bool `json:"manual,omitempty"`
	// Corrupt means that K3s could not start with the data.
	Corrupt bool `json:"corrupt,omitempty"`
	// Sealed means that the snapshot is encrypted.
	Sealed bool `json:"sealed,omitempty"`
	// Kind is the kind of datastore.
	Kind Kind `json:"kind"`
	// Size is in bytes.
	Size int64 `json:"size"`
}

// Kind is a kind of datastore.
type Kind string

// Kinds of datastores.
const (
	Etcd   Kind = "etcd"
	SQLite Kind = "sqlite"
)

// Store manages the snapshots on one machine.
type Store struct {
	// Root is prepended to all paths; empty outside of tests.
	Root string
	// Protected names a snapshot that is never pruned or evicted.
	Protected string
}

// List returns the snapshots, the newest first.
func (s Store) List() ([]Snapshot, error) {
	entries, err := os.ReadDir(s.Root + Dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	var all []Snapshot
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), partialPrefix) {
			continue
		}
		if snap, err := s.read(entry.Name()); err == nil { // otherwise it is not a snapshot
			all = append(all, snap)
		}
	}
	slices.SortFunc(all, func(a, b Snapshot) int {
		return cmp.Or(b.Taken.Compare(a.Taken), strings.Compare(b.Name, a.Name))
	})
	return all, nil
}

// Find returns the snapshot of that name; the error wraps ErrNotFound if there is none.
func (s Store) Find(name string) (Snapshot, error) {
	if name == filepath.Base(name) {
		if snap, err := s.read(name); !errors.Is(err, fs.ErrNotExist) {
			return snap, err
		}
	}
	return Snapshot{}, fmt.Errorf("snapshot %q: %w", name, ErrNotFound)
}

func (s Store) read(name string) (snap Snapshot, err error) {
	text, err := durable.ReadFileLimit(filepath.Join(s.dir(name), metadataFile), maxMetadataSize)
	if err == nil {
		err = json.Unmarshal(text, &snap)
	}
	if err != nil {
		return Snapshot{}, fmt.Errorf("read snapshot %q: %w", name, err)
	}
	snap.Name = name // the user may have renamed it
	return snap, nil
}

func (s Store) dir(name string) string { return filepath.Join(s.Root+Dir, name) }

// Remove deletes a snapshot.
func (s Store) Remove(name string) error {
	if _, err := s.Find(name); err != nil {
		return err
	}
	// Rename first, so that a power cut cannot leave a partial snapshot that appears valid.
	evicted := s.dir(partialPrefix + name)
	err := durable.Rename(s.dir(name), evicted)
	if err == nil {
		err = os.RemoveAll(evicted)
	}
	if err != nil {
		return fmt.Errorf("remove snapshot %s: %w", name, err)
	}
	return nil
}

// Save takes an online snapshot of a running K3s's datastore. For an etcd datastore, the etcd function writes the
// snapshot, which is about the size of the database. The error wraps ErrNotFound if there is no datastore.
func (s Store) Save(ctx context.Context, snap Snapshot, etcd func(io.Writer) error) (_ Snapshot, err error) {
	var size int64
	if snap.Kind, size, err = s.statDatastore(); err != nil {
		return Snapshot{}, err
	}
	return s.create(snap, size, func(dir string) error {
		names, err := s.copyRunning(ctx, snap.Kind, dir, etcd)
		for _, name := range names {
			err = errors.Join(err, durable.Sync(filepath.Join(dir, name)))
		}
		return err
	})
}

// create stores a snapshot of about size bytes, which fill writes to an empty directory, and then prunes old snapshots.
func (s Store) create(snap Snapshot, size int64, fill func(dir string) error) (Snapshot, error) {
	snap = snap.withTimestamp()
	err := s.stage(snap, size, func(dir string) (err error) {
		if err := fill(dir); err != nil {
			return err
		}
		if snap.Size, err = dirSize(dir); err != nil {
			return err
		}
		snap.Name = s.uniqueName(snap.Taken)
		if err := durable.WriteJSON(filepath.Join(dir, metadataFile), snap); err != nil {
			return err
		}
		if err := errors.Join(durable.Sync(dir), durable.Rename(dir, s.dir(snap.Name))); err != nil {
			return err
		}
		return s.prune(snap)
	})
	if err != nil {
		return Snapshot{}, fmt.Errorf("take a snapshot: %w", err)
	}
	return snap, nil
}

// stage calls use with an empty directory that has space for size bytes of snap, and then removes what is left of it.
func (s Store) stage(snap Snapshot, size int64, use func(dir string) error) error {
	if err := os.MkdirAll(s.Root+Dir, 0o700); err != nil {
		return err
	}
	done, err := s.lock()
	if err != nil {
		return err
	}
	defer done()
	left, err := filepath.Glob(s.dir(partialPrefix + "*")) // left by a power cut or a crash
	if err != nil {
		return err
	}
	for _, dir := range left {
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
	}
	if err := s.ensureSpace(size, snap.Sealed, !snap.Pinned); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(s.Root+Dir, partialPrefix)
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }() // on failure, the next snapshot removes it
	return use(dir)
}

// withTimestamp sets Taken to now if it is unset, and normalises it to whole seconds in UTC.
func (snap Snapshot) withTimestamp() Snapshot {
	if snap.Taken.IsZero() {
		snap.Taken = time.Now()
	}
	snap.Taken = snap.Taken.UTC().Truncate(time.Second)
	return snap
}

// lock serialises the creation of snapshots, which removes all incomplete ones.
func (s Store) lock() (done func(), err error) {
	dir := flock.New(s.Root+Dir, flock.SetFlag(os.O_RDONLY))
	if err := dir.Lock(); err != nil {
		return nil, err
	}
	return func() { _ = dir.Unlock() }, nil // cannot fail on an open file
}

// uniqueName returns an unused name. The timestamp alone is not unique, because the clock can jump back.
func (s Store) uniqueName(taken time.Time) string {
	base := taken.Format("20060102-150405")
	for name, n := base, 2; ; name, n = fmt.Sprintf("%s-%d", base, n), n+1 {
		if _, err := os.Lstat(s.dir(name)); errors.Is(err, fs.ErrNotExist) {
			return name
		}
	}
}

// prunable lists the snapshots that may be removed, newest first. Sealed snapshots are taken every few minutes, so they
// are listed separately and never displace unsealed ones.
func (s Store) prunable(sealed bool) ([]Snapshot, error) {
	all, err := s.List()
	return slices.DeleteFunc(all, func(snap Snapshot) bool {
		return snap.Pinned || snap.Sealed != sealed || snap.Name == s.Protected
	}), err
}

// prune removes the oldest prunable snapshots. It keeps newest even if the clock is wrong.
func (s Store) prune(newest Snapshot) error {
	all, err := s.prunable(newest.Sealed)
	daily := dailySnapshots(all)
	all = slices.DeleteFunc(all, func(snap Snapshot) bool { return snap.Name == newest.Name })
	for _, old := range all[min(len(all), maxRetained-1):] {
		if !slices.Contains(daily, old) {
			err = errors.Join(err, s.Remove(old.Name))
		}
	}
	return err
}

// dailySnapshots returns the first sealed snapshot of each of the last days, in UTC. A cluster that has lost its objects is
// backed up like any other, and displaces all other snapshots within minutes. Both lists are sorted newest first.
func dailySnapshots(all []Snapshot) (daily []Snapshot) {
	day := func(snap Snapshot) string { return snap.Taken.UTC().Format(time.DateOnly) }
	for i, snap := range all {
		isFirstOfDay := i == len(all)-1 || day(all[i+1]) != day(snap)
		if snap.Sealed && isFirstOfDay && len(daily) < maxDaily {
			daily = append(daily, snap)
		}
	}
	return daily
}

// reservedSpace is the disk space that a snapshot leaves free for etcd, K3s and the agent, in bytes.
const reservedSpace = 64 << 20

// ensureSpace returns an error if a snapshot of this size does not fit. With mayEvict, it removes old snapshots if that
// frees enough space.
func (s Store) ensureSpace(size int64, sealed, mayEvict bool) error {
	var disk unix.Statfs_t
	if err := unix.Statfs(s.Root+Dir, &disk); err != nil {
		return err
	}
	missing := size + reservedSpace - int64(disk.Bavail)*disk.Bsize
	if missing <= 0 {
		return nil
	}
	candidates, err := s.prunable(sealed)
	if err != nil {
		return err
	}
	var evicted []Snapshot
	if mayEvict {
		evicted, missing = selectEvictions(candidates, missing)
	}
	if missing > 0 {
		return fmt.Errorf("%s needs %d MB more free space; run `muster snapshot list` and remove the "+
			"snapshots that you no longer need",
			Dir, missing>>20+1)
	}
	for _, snap := range evicted {
		err = errors.Join(err, s.Remove(snap.Name))
	}
	return err
}

// selectEvictions selects the oldest candidates that free the missing bytes, and returns how many bytes are still
// missing. Daily snapshots go last. candidates are sorted newest first.
func selectEvictions(candidates []Snapshot, missing int64) (evicted []Snapshot, still int64) {
	if len(candidates) > 0 && candidates[0].Sealed {
		candidates = candidates[1:] // needed if the only master is lost before the next backup is complete
	}
	daily := dailySnapshots(candidates)
	others := slices.DeleteFunc(slices.Clone(candidates), func(snap Snapshot) bool { return slices.Contains(daily, snap) })
	for _, snap := range slices.Backward(slices.Concat(daily, others)) {
		if missing > 0 {
			evicted, missing = append(evicted, snap), missing-snap.Size
		}
	}
	return evicted, missing
}

func dirSize(dir string) (size int64, err error) {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		info, infoErr := entry.Info()
		if err = errors.Join(err, infoErr); infoErr == nil {
			size += info.Size()
		}
	}
	return size, err
}
