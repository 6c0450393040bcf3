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
	"github.com/muster-edge/muster/node/k3s/etcd"
	"github.com/muster-edge/muster/node/k3s/release"
	"github.com/muster-edge/muster/node/k3s/snapshot"
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// rollbackStore keeps the way back to the K3s before. A newer K3s changes its datastore when it first starts on it, and the
// one before may not read what comes of it. Where that is the only master, and the new image proves bad, both slots
// would be worth nothing (history S25). So the keeper takes a snapshot before a newer K3s starts.
type rollbackStore struct {
	snapshots snapshot.Store
	log       *slog.Logger
}

// datastoreMeta lies beside the datastore, and goes with it.
type datastoreMeta struct {
	// K3s is the newest version that may have changed the datastore.
	K3s string `json:"k3s"`
	// RollbackSnapshot names the snapshot from before it did, "" for none.
	RollbackSnapshot string `json:"rollback_snapshot,omitempty"`
	// OnTrial is set until it is known that this K3s stays (CommitUpgrade).
	OnTrial bool `json:"on_trial,omitempty"`
	// Restoring names the snapshot that takes the datastore's place, once that was set aside.
	Restoring string `json:"restoring,omitempty"`
	// MigrationAttempts counts how often K3s has begun to turn SQLite into etcd. It is 0 again once that is done, and more than
	// maxMigrationAttempts once K3s goes on with SQLite.
	MigrationAttempts int `json:"migration_attempts,omitempty"`
}

const metaFile = upstream.DatabaseDir + "/muster.json"

// ErrNoRollbackSnapshot is wrapped when a newer K3s is not started because there would be no way back.
var ErrNoRollbackSnapshot = errors.New("no newer K3s is started without a copy of its datastore")

func (r rollbackStore) readMeta() (meta datastoreMeta, err error) {
	text, err := os.ReadFile(r.snapshots.Root + metaFile)
	if errors.Is(err, fs.ErrNotExist) {
		return datastoreMeta{}, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &meta)
	}
	if err != nil {
		return datastoreMeta{}, fmt.Errorf("read which K3s wrote the datastore: %w", err)
	}
	return meta, nil
}

func (r rollbackStore) writeMeta(meta datastoreMeta) error {
	path := r.snapshots.Root + metaFile
	err := os.MkdirAll(filepath.Dir(path), 0o700)
	if err == nil {
		err = durable.WriteJSON(path, meta)
	}
	if err != nil {
		return fmt.Errorf("note which K3s writes the datastore: %w", err)
	}
	return nil
}

// DatastoreStatus says who has written the datastore of a server.
type DatastoreStatus struct {
	// RollbackSnapshot names the snapshot from before a newer K3s changed it, empty for none.
	RollbackSnapshot string
	// Downgraded says that this K3s is an older one than that, and has not served since: it may not read the datastore.
	Downgraded bool
	// OnTrial says that nobody knows yet whether the newer one stays (Distro.CommitUpgrade).
	OnTrial bool
	// Corruption is the damage that keeps K3s from starting, or nil if none is known.
	Corruption error
	// RewriteTime is how long a start can spend rewriting it on a slow disk. Every limit on a start adds it.
	RewriteTime time.Duration
}

// snapshotBeforeUpgrade takes a snapshot if a newer K3s is about to start on the datastore, and returns what is known of it.
func (r rollbackStore) snapshotBeforeUpgrade(ctx context.Context, units systemd, version string, serving bool) (DatastoreStatus, error) {
	before, err := r.readMeta()
	if err != nil {
		return DatastoreStatus{}, err
	}
	// A K3s of unknown version that is replaced during its trial was rolled back.
	rolledBack := before.K3s == unknownVersion && before.OnTrial && version != unknownVersion
	meta, older := before, rolledBack || release.IsOlder(version, before.K3s)
	meta.Restoring = "" // that was called off
	switch {
	case meta.K3s == version, older && !serving:
	case older: // and reads what the newer one left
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
	if _, err := r.snapshots.Find(meta.RollbackSnapshot); err != nil { // somebody removed it
		meta.RollbackSnapshot = ""
	}
	return DatastoreStatus{
		RollbackSnapshot: meta.RollbackSnapshot, Downgraded: older, OnTrial: meta.OnTrial,
		RewriteTime: rewriteTime(r.snapshots.Root, ""),
	}
}

// beginUpgrade is a newer K3s, or one of which nobody knows whether it is newer.
func (r rollbackStore) beginUpgrade(ctx context.Context, units systemd, meta datastoreMeta, version string) (datastoreMeta, error) {
	running, err := units.isRunning(ctx, Server)
	if err != nil || running {
		meta.K3s = cmp.Or(meta.K3s, version)
		return meta, err // else its program was replaced while it ran: the copy is made before this agent starts it
	}
	if err := units.stop(ctx, Server); err != nil { // it may be about to start again
		return meta, err
	}
	taken, err := r.takeSnapshot(snapshot.Snapshot{K3s: meta.K3s, Reason: "before K3s " + version})
	switch {
	case errors.Is(err, snapshot.ErrNotFound):
	case err != nil && meta.K3s != "":
		return meta, fmt.Errorf("%w: %w", ErrNoRollbackSnapshot, err)
	case err != nil: // it may be the K3s that was there before
		r.log.Warn("no snapshot of the datastore was taken", "error", err)
	default:
		r.log.Info("took a snapshot of the datastore", "reason", taken.Reason)
	}
	return datastoreMeta{K3s: version, RollbackSnapshot: taken.Name, OnTrial: taken.Name != ""}, nil
}

// takeSnapshot takes a snapshot of the datastore of a server that does not run.
func (r rollbackStore) takeSnapshot(snap snapshot.Snapshot) (snapshot.Snapshot, error) {
	snap.Cluster, _ = caHash(r.snapshots.Root + upstream.ServerCA) // without a CA nobody knows whose it is
	snap.Corrupt = errors.Is(checkDatastore(r.snapshots.Root), etcd.ErrCorrupt)
	return r.snapshots.SaveOffline(snap)
}

// snapshotBeforeRestore takes a snapshot of what is there, once: what a restore that was cut off left is worth nothing.
func (r rollbackStore) snapshotBeforeRestore(snap snapshot.Snapshot) error {
	meta, err := r.readMeta()
	if err != nil || meta.Restoring == snap.Name {
		return err
	}
	r.snapshots.Protected = snap.Name // this once: k is a copy
	_, err = r.takeSnapshot(snapshot.Snapshot{K3s: meta.K3s, Reason: "before it went back to " + snap.Name, Pinned: true})
	if err != nil && !errors.Is(err, snapshot.ErrNotFound) {
		return err
	}
	meta.Restoring = snap.Name
	return r.writeMeta(meta)
}

// commit says that the K3s that wrote the datastore last stays.
func (r rollbackStore) commit() error {
	meta, err := r.readMeta()
	if err != nil || !meta.OnTrial {
		return err
	}
	meta.OnTrial = false
	return r.writeMeta(meta)
}
