package k3s

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/k3s/etcd"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/upstream"
)

// rollbackStore makes K3s upgrades reversible, by taking a snapshot before a newer K3s starts. A newer K3s migrates the
// datastore at its first start, and the previous version may be unable to read the result. If the new image then failed
// on a site's only master, neither slot would work.
type rollbackStore struct {
	snapshots snapshot.Store
	log       *slog.Logger
}

// datastoreMeta is stored in the datastore's directory and is deleted with it.
type datastoreMeta struct {
	// K3s is the newest version that may have changed the datastore.
	K3s string `json:"k3s"`
	// RollbackSnapshot names the snapshot from before that version first ran, or is empty.
	RollbackSnapshot string `json:"rollback_snapshot,omitempty"`
	// OnTrial is set until CommitUpgrade confirms that version.
	OnTrial bool `json:"on_trial,omitempty"`
	// Restoring names the snapshot being restored, once the current datastore has been saved.
	Restoring string `json:"restoring,omitempty"`
	// MigrationAttempts is the number of attempts to migrate from SQLite to etcd. It is 0 after a success, and exceeds
	// maxMigrationAttempts once the driver has given up.
	MigrationAttempts int `json:"migration_attempts,omitempty"`
}

const metaFile = upstream.DatabaseDir + "/muster.json"

// ErrNoRollbackSnapshot is wrapped when a newer K3s is not started because no rollback snapshot could be taken.
var ErrNoRollbackSnapshot = errors.New("a datastore snapshot is required before a newer K3s starts")

func (r rollbackStore) readMeta() (meta datastoreMeta, err error) {
	if err := durable.ReadJSON(r.snapshots.Root+metaFile, &meta); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return datastoreMeta{}, fmt.Errorf("read the datastore's K3s version: %w", err)
	}
	return meta, nil
}

func (r rollbackStore) writeMeta(meta datastoreMeta) error {
	path := r.snapshots.Root + metaFile
	text, err := json.Marshal(meta)
	if err == nil {
		err = os.MkdirAll(filepath.Dir(path), 0o700)
	}
	if err == nil {
		err = repair.SpareOf(path).Write(text)
	}
	if err != nil {
		return fmt.Errorf("record the datastore's K3s version: %w", err)
	}
	return nil
}

// DatastoreStatus describes a server's datastore and the K3s version that wrote it.
type DatastoreStatus struct {
	// RollbackSnapshot names the snapshot from before a newer K3s changed it, empty for none.
	RollbackSnapshot string
	// Downgraded means that this K3s is older than the one that wrote the datastore and has not served yet. It may be
	// unable to read the data.
	Downgraded bool
	// OnTrial means that the newer K3s is not confirmed yet (Distro.CommitUpgrade).
	OnTrial bool
	// Corruption is the damage that keeps K3s from starting, or nil if none is known.
	Corruption error
	// RewriteTime is how long K3s can spend rewriting the datastore at startup on a slow disk. It is added to every
	// startup timeout.
	RewriteTime time.Duration
}

// snapshotBeforeUpgrade takes a snapshot if a newer K3s is about to start on the datastore, and returns the datastore's
// status.
func (r rollbackStore) snapshotBeforeUpgrade(ctx context.Context, units systemd, version string, serving bool) (DatastoreStatus, error) {
	before, err := r.readMeta()
	if err != nil {
		return DatastoreStatus{}, err
	}
	// A K3s of unknown version that is replaced during its trial was rolled back.
	rolledBack := before.K3s == unknownVersion && before.OnTrial && version != unknownVersion
	meta, older := before, rolledBack || skew.Parse(version).Before(skew.Parse(before.K3s))
	meta.Restoring = "" // the restore was cancelled
	switch {
	case meta.K3s == version, older && !serving:
	case older: // it serves, so it can read the newer version's data
		meta, older = datastoreMeta{K3s: version}, false
	default:
		meta, err = r.beginUpgrade(ctx, units, meta, version)
	}
	if err == nil && meta != before {
		err = r.writeMeta(meta)
	}
	return r.status(meta, older), err
}

func (r rollbackStore) status(meta datastoreMeta, older bool) DatastoreStatus {
	if _, err := r.snapshots.Find(meta.RollbackSnapshot); err != nil { // the snapshot was removed
		meta.RollbackSnapshot = ""
	}
	return DatastoreStatus{
		RollbackSnapshot: meta.RollbackSnapshot, Downgraded: older, OnTrial: meta.OnTrial,
		RewriteTime: rewriteTime(r.snapshots.Root, ""),
	}
}

// beginUpgrade takes the rollback snapshot for a K3s that is, or may be, newer than the datastore.
func (r rollbackStore) beginUpgrade(ctx context.Context, units systemd, meta datastoreMeta, version string) (datastoreMeta, error) {
	running, err := units.isRunning(ctx, Server)
	if err != nil || running {
		meta.K3s = cmp.Or(meta.K3s, version)
		return meta, err // if the binary was replaced under it, the snapshot precedes the next start
	}
	if err := units.stop(ctx, Server); err != nil { // systemd may be about to restart it
		return meta, err
	}
	taken, err := r.takeSnapshot(snapshot.Snapshot{K3s: meta.K3s, Reason: "before K3s " + version})
	switch {
	case errors.Is(err, snapshot.ErrNotFound):
	case err != nil && meta.K3s != "":
		return meta, fmt.Errorf("%w: %w", ErrNoRollbackSnapshot, err)
	case err != nil: // the previous version is unknown, and may be the same
		r.log.Warn("cannot snapshot the datastore", "error", err)
	default:
		r.log.Info("took a snapshot of the datastore", "reason", taken.Reason)
	}
	return datastoreMeta{K3s: version, RollbackSnapshot: taken.Name, OnTrial: taken.Name != ""}, nil
}

// takeSnapshot takes a snapshot of a stopped server's datastore.
func (r rollbackStore) takeSnapshot(snap snapshot.Snapshot) (snapshot.Snapshot, error) {
	snap.Cluster, _ = caHash(r.snapshots.Root + upstream.ServerCA) // empty if there is no CA
	snap.Corrupt = errors.Is(checkDatastore(r.snapshots.Root), etcd.ErrCorrupt)
	return r.snapshots.SaveOffline(snap)
}

// snapshotBeforeRestore takes a snapshot of the current datastore, once per restore: the data of an interrupted restore
// is useless.
func (r rollbackStore) snapshotBeforeRestore(snap snapshot.Snapshot) error {
	meta, err := r.readMeta()
	if err != nil || meta.Restoring == snap.Name {
		return err
	}
	r.snapshots.Protected = snap.Name // only for this call: r is a copy
	_, err = r.takeSnapshot(snapshot.Snapshot{K3s: meta.K3s, Reason: "before restoring " + snap.Name, Pinned: true})
	if err != nil && !errors.Is(err, snapshot.ErrNotFound) {
		return err
	}
	meta.Restoring = snap.Name
	return r.writeMeta(meta)
}

// commit confirms the K3s version that last wrote the datastore.
func (r rollbackStore) commit() error {
	meta, err := r.readMeta()
	if err != nil || !meta.OnTrial {
		return err
	}
	meta.OnTrial = false
	return r.writeMeta(meta)
}
