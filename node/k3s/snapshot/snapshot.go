// Package snapshot keeps copies of the datastore of this machine's K3s, where a wipe does not find them: on the
// machine's own disk, a folder for each.
//
// Etcd's is the file that `etcdctl snapshot save` and K3s write, so that K3s restores it with or without Muster.
// SQLite's are the files of the database as it was at one moment. Both hold the cluster's secrets.
//
// A snapshot that is sealed can lie on a machine that may not read them: see [Store.Seal].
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
	// Dir is where the snapshots lie.
	Dir = "/var/lib/rancher/k3s/snapshots"
	// about, in a snapshot's folder, says what it is. It makes the folder a snapshot.
	about = "snapshot.json"
	// maxAbout bounds it in bytes.
	maxAbout = 64 << 10
	// partial begins the names of folders that are being written.
	partial = ".partial-"
	// maxOwn is how many are kept of those that may go, and as many that are sealed.
	maxOwn = 3
)

// ErrNone says that there is no such snapshot, or no datastore to make one of.
var ErrNone = errors.New("there is none")

// Snapshot is a copy of a datastore.
type Snapshot struct {
	Name string `json:"name"`
	// Taken is when the data was last changed, as far as that is known.
	Taken time.Time `json:"taken"`
	// Cluster is the SHA-256 of the cluster's CA in hex, "" if nobody knows.
	Cluster string `json:"cluster,omitempty"`
	// K3s is the version that had written the data, "" if nobody knows.
	K3s string `json:"k3s,omitempty"`
	// Reason says what it was taken for.
	Reason string `json:"reason"`
	// Keep is set where only a person may remove it.
	Keep bool `json:"keep,omitempty"`
	// Damaged says that K3s could not start with the data.
	Damaged bool `json:"damaged,omitempty"`
	// Sealed says that it takes a key to read it.
	Sealed bool `json:"sealed,omitempty"`
	// Kind is of which datastore it is.
	Kind Kind `json:"kind"`
	// Size in bytes.
	Size int64 `json:"size"`
}

// Kind is a kind of datastore.
type Kind string

// Kinds of datastores.
const (
	Etcd   Kind = "etcd"
	SQLite Kind = "sqlite"
)

// Store has the snapshots of one machine.
type Store struct {
	// Root is prepended to all paths; empty outside of tests.
	Root string
	// Spare names a snapshot that does not make room for another.
	Spare string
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
		if strings.HasPrefix(entry.Name(), partial) {
			continue
		}
		if one, err := s.read(entry.Name()); err == nil { // else it is somebody else's folder
			all = append(all, one)
		}
	}
	slices.SortFunc(all, func(a, b Snapshot) int {
		return cmp.Or(b.Taken.Compare(a.Taken), strings.Compare(b.Name, a.Name))
	})
	return all, nil
}

// Find returns the snapshot of that name; the error wraps ErrNone if there is none.
func (s Store) Find(name string) (Snapshot, error) {
	if name == filepath.Base(name) {
		if one, err := s.read(name); !errors.Is(err, fs.ErrNotExist) {
			return one, err
		}
	}
	return Snapshot{}, fmt.Errorf("snapshot %q: %w", name, ErrNone)
}

func (s Store) read(name string) (one Snapshot, err error) {
	text, err := durable.ReadFileLimit(filepath.Join(s.folder(name), about), maxAbout)
	if err == nil {
		err = json.Unmarshal(text, &one)
	}
	if err != nil {
		return Snapshot{}, fmt.Errorf("read snapshot %q: %w", name, err)
	}
	one.Name = name // a person may have renamed it
	return one, nil
}

func (s Store) folder(name string) string { return filepath.Join(s.Root+Dir, name) }

// Remove deletes a snapshot.
func (s Store) Remove(name string) error {
	if _, err := s.Find(name); err != nil {
		return err
	}
	// One of which a power cut leaves a part is no snapshot any more.
	gone := s.folder(partial + name)
	err := durable.Rename(s.folder(name), gone)
	if err == nil {
		err = os.RemoveAll(gone)
	}
	if err != nil {
		return fmt.Errorf("remove snapshot %s: %w", name, err)
	}
	return nil
}

// Save makes a snapshot of the datastore of a K3s that runs, and goes on meanwhile. For etcd that is what etcd writes,
// some as much as its database. The error wraps ErrNone if there is no datastore.
func (s Store) Save(ctx context.Context, one Snapshot, etcd func(io.Writer) error) (_ Snapshot, err error) {
	var size int64
	if one.Kind, size, err = s.present(); err != nil {
		return Snapshot{}, err
	}
	return s.keep(one, size, func(dir string) error {
		names, err := s.copyRunning(ctx, one.Kind, dir, etcd)
		for _, name := range names {
			err = errors.Join(err, durable.Sync(filepath.Join(dir, name)))
		}
		return err
	})
}

// keep makes a snapshot of what fill puts into an empty folder, some size bytes, and removes old ones that may go.
func (s Store) keep(one Snapshot, size int64, fill func(dir string) error) (_ Snapshot, err error) {
	one = one.dated()
	fail := func(err error) (Snapshot, error) { return Snapshot{}, fmt.Errorf("take a snapshot: %w", err) }
	if err := os.MkdirAll(s.Root+Dir, 0o700); err != nil {
		return fail(err)
	}
	done, err := s.lock()
	if err != nil {
		return fail(err)
	}
	defer done()
	left, err := filepath.Glob(s.folder(partial + "*")) // by a power cut, or by an agent that ended
	if err != nil {
		return fail(err)
	}
	for _, dir := range left {
		if err := os.RemoveAll(dir); err != nil {
			return fail(err)
		}
	}
	if err := s.makeRoom(size, one.Sealed, !one.Keep); err != nil {
		return fail(err)
	}
	dir, err := os.MkdirTemp(s.Root+Dir, partial)
	if err != nil {
		return fail(err)
	}
	defer func() {
		if err != nil {
			_ = os.RemoveAll(dir) // else the next one does
		}
	}()
	if err := fill(dir); err != nil {
		return fail(err)
	}
	if one.Size, err = sizeOf(dir); err != nil {
		return fail(err)
	}
	one.Name = s.nameFor(one.Taken)
	if err := durable.WriteJSON(filepath.Join(dir, about), one); err != nil {
		return fail(err)
	}
	if err := errors.Join(durable.Sync(dir), durable.Rename(dir, s.folder(one.Name))); err != nil {
		return fail(err)
	}
	return one, s.prune(one)
}

// dated says that a snapshot is of now, unless somebody knows better.
func (one Snapshot) dated() Snapshot {
	if one.Taken.IsZero() {
		one.Taken = time.Now()
	}
	one.Taken = one.Taken.UTC().Truncate(time.Second)
	return one
}

// lock waits until nobody else takes a snapshot: who does clears away what is unfinished.
func (s Store) lock() (done func(), err error) {
	dir := flock.New(s.Root+Dir, flock.SetFlag(os.O_RDONLY))
	if err := dir.Lock(); err != nil {
		return nil, err
	}
	return func() { _ = dir.Unlock() }, nil // cannot fail on an open file
}

// nameFor returns a name that is free. The clock of a machine may jump back.
func (s Store) nameFor(taken time.Time) string {
	base := taken.Format("20060102-150405")
	for name, n := base, 2; ; name, n = fmt.Sprintf("%s-%d", base, n), n+1 {
		if _, err := os.Lstat(s.folder(name)); errors.Is(err, fs.ErrNotExist) {
			return name
		}
	}
}

// own lists the snapshots that may go, the newest first. Those that are sealed come every few minutes: they take the
// place of none that are not.
func (s Store) own(sealed bool) ([]Snapshot, error) {
	all, err := s.List()
	return slices.DeleteFunc(all, func(one Snapshot) bool {
		return one.Keep || one.Sealed != sealed || one.Name == s.Spare
	}), err
}

// prune removes the oldest of them. The one that was just taken stays, however wrong the clock is.
func (s Store) prune(newest Snapshot) error {
	all, err := s.own(newest.Sealed)
	all = slices.DeleteFunc(all, func(one Snapshot) bool { return one.Name == newest.Name })
	for _, old := range all[min(len(all), maxOwn-1):] {
		err = errors.Join(err, s.Remove(old.Name))
	}
	return err
}

// reserve is how much room a snapshot leaves on the disk, in bytes: etcd, K3s and the agent write to the same one.
const reserve = 64 << 20

// makeRoom returns an error if another snapshot of that size does not fit. Old ones make room for it if they may, and if
// that is enough.
func (s Store) makeRoom(size int64, sealed, byOthers bool) error {
	var disk unix.Statfs_t
	if err := unix.Statfs(s.Root+Dir, &disk); err != nil {
		return err
	}
	missing := size + reserve - int64(disk.Bavail)*disk.Bsize
	if missing <= 0 {
		return nil
	}
	own, err := s.own(sealed)
	if err != nil {
		return err
	}
	var gone []Snapshot
	if byOthers {
		gone, missing = leaving(own, missing)
	}
	if missing > 0 {
		return fmt.Errorf("%s lacks %d MB for it: remove what nobody needs (`muster cluster snapshot list`)",
			Dir, missing>>20+1)
	}
	for _, one := range gone {
		err = errors.Join(err, s.Remove(one.Name))
	}
	return err
}

// leaving returns which of the old snapshots, the newest first, go for one that lacks some bytes, and what it lacks then.
func leaving(own []Snapshot, missing int64) (gone []Snapshot, still int64) {
	if len(own) > 0 && own[0].Sealed {
		own = own[1:] // it is needed if the only master is lost before the next copy is whole
	}
	for _, one := range slices.Backward(own) {
		if missing > 0 {
			gone, missing = append(gone, one), missing-one.Size
		}
	}
	return gone, missing
}

func sizeOf(dir string) (size int64, err error) {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		info, infoErr := entry.Info()
		if err = errors.Join(err, infoErr); infoErr == nil {
			size += info.Size()
		}
	}
	return size, err
}
