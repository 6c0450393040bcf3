package k3s

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/upstream"
)

// CommitUpgrade implements Distro.
func (d *Driver) CommitUpgrade() error {
	d.opMu.Lock()
	defer d.opMu.Unlock()
	return d.rollback.commit()
}

// TakeSnapshot implements Distro.
func (d *Driver) TakeSnapshot(ctx context.Context, snap snapshot.Snapshot) (snapshot.Snapshot, error) {
	d.opMu.Lock()
	defer d.opMu.Unlock()
	if err := d.stop(ctx); err != nil {
		return snapshot.Snapshot{}, err
	}
	return d.rollback.takeSnapshot(snap)
}

// Restore implements Distro.
func (d *Driver) Restore(ctx context.Context, spec Spec, name string) error {
	spec.ServerURL, spec.ClusterInit, spec.DiscardEtcd = "", false, false
	if spec.Role != Server || spec.DatastoreEndpoint != "" {
		return errors.New("restore a snapshot: only a server with an embedded datastore has snapshots")
	}
	if err := spec.Validate(); err != nil {
		return err
	}
	d.opMu.Lock()
	defer d.opMu.Unlock()
	if err := checkUserConfig(d.opts.Root); err != nil {
		return err
	}
	snap, err := d.rollback.snapshots.Find(name)
	if err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	if err := d.stop(ctx); err != nil {
		return err
	}
	if err := d.rollback.snapshotBeforeRestore(snap); err != nil {
		return fmt.Errorf("restore snapshot %s: %w", name, err)
	}
	if err := d.wipeOtherCluster(ctx, snap); err != nil {
		return fmt.Errorf("restore snapshot %s: %w", name, err)
	}
	if snap.Kind == snapshot.SQLite {
		err = d.restoreSQLite(snap)
	} else {
		err = d.restoreEtcd(ctx, spec, snap)
	}
	if err != nil {
		return err
	}
	d.opts.Log.Warn("restored a snapshot of the datastore", "reason", snap.Reason)
	meta := datastoreMeta{K3s: snap.K3s}
	binary, err := d.binaries.Find(ctx)
	if err != nil {
		return err
	}
	if version, err := d.binaries.Version(ctx, binary); err == nil && version != snap.K3s {
		meta = datastoreMeta{K3s: version, RollbackSnapshot: snap.Name} // the snapshot already predates this version's changes
	}
	return d.rollback.writeMeta(meta)
}

// wipeOtherCluster makes the machine a new host for a snapshot that is not from the cluster on its disk. K3s then needs
// only the token to take the CAs and keys from the datastore (docs.k3s.io/cli/etcd-snapshot, "Restoring to new hosts").
// Otherwise it would refuse to start on SQLite, because the files on disk are newer. Local volumes stay.
func (d *Driver) wipeOtherCluster(ctx context.Context, snap snapshot.Snapshot) error {
	own, _ := caHash(d.opts.Root + upstream.ServerCA)
	// An interrupted wipe has removed the datastore before the CA.
	hasLostOnlyCA := own == "" && hasDatastore(d.opts.Root)
	if snap.Cluster == "" || snap.Cluster == own || hasLostOnlyCA {
		return nil
	}
	if err := d.machine().KillAll(ctx, d.opts.Log); err != nil {
		return err
	}
	if _, err := wipe(d.opts.Root, true, time.Now()); err != nil {
		return err
	}
	return d.rollback.writeMeta(datastoreMeta{Restoring: snap.Name})
}

// restoreSQLite puts a snapshot's database in place. K3s refuses to start if the encryption key files are newer than
// the datastore's copy, but replaces them if they are older. The files are therefore backdated. They are not removed,
// because they may be the only copy.
func (d *Driver) restoreSQLite(snap snapshot.Snapshot) error {
	if err := d.rollback.snapshots.RestoreSQLite(snap); err != nil {
		return err
	}
	keys, err := filepath.Glob(d.opts.Root + upstream.EncryptionKeys)
	for _, path := range keys {
		err = errors.Join(err, os.Chtimes(path, time.Time{}, time.Unix(0, 0)))
	}
	return err
}

func (d *Driver) restoreEtcd(ctx context.Context, spec Spec, snap snapshot.Snapshot) error {
	file, err := d.rollback.snapshots.EtcdFile(snap)
	if err == nil { // K3s refuses to run with a tombstone and no server to join
		err = remove(d.opts.Root + upstream.EtcdTombstone)
	}
	if err == nil {
		err = d.reset(ctx, spec, file)
	}
	if err != nil {
		return fmt.Errorf("restore snapshot %s: %w", snap.Name, err)
	}
	return removeMatching(d.opts.Root, upstream.EtcdBackups)
}
