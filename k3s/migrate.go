package k3s

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/etcd"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/upstream"
)

// A cluster's only server stores its data in SQLite, which no other server can join. Started with cluster-init, K3s
// migrates the data to a new etcd. If K3s exits before it finishes, its next start uses the partial etcd or fails (see
// upstream.SQLite and upstream.BootstrapKeyPrefix).
//
// So the driver takes a snapshot first, and records in the datastore's metadata that the migration has begun. Until it
// is complete, systemd does not restart K3s, and each further attempt starts from SQLite again.

// maxMigrationAttempts limits the attempts, including those interrupted by a power cut. Some versions cannot migrate
// (k3s issue 12478), and the site then stays on SQLite.
const maxMigrationAttempts = 5

// UsesSQLite reports whether the local server uses SQLite or has not finished migrating to etcd. Once it returns false,
// the data stays in etcd even after a power failure.
func UsesSQLite() (bool, error) {
	if exists(upstream.SQLite) {
		return true, nil
	}
	meta, err := rollbackStore{}.readMeta()
	return meta.MigrationAttempts > 0, err
}

// needsMigration reports whether a migration to etcd is due and has not begun. The error explains why it cannot begin.
func (d *Driver) needsMigration(spec Spec) (bool, error) {
	if !spec.MigrateToEtcd || !exists(d.opts.Root+upstream.SQLite) {
		return false, nil
	}
	meta, err := d.rollback.readMeta()
	switch {
	case err != nil:
		return false, err
	case meta.MigrationAttempts > maxMigrationAttempts:
		return false, fmt.Errorf("K3s %s failed to migrate from SQLite to etcd in %d attempts, "+
			"so no other master can join; check the K3s log, or try another K3s version",
			meta.K3s, maxMigrationAttempts)
	case meta.MigrationAttempts > 0, meta.OnTrial: // after a rollback, the previous K3s could not read etcd
		return false, nil
	case !hasClusterKeys(d.opts.Root, spec): // K3s is about to restore them
		return false, nil
	}
	if err := d.rollback.snapshots.CheckSpace(); err != nil {
		return false, fmt.Errorf("no other master can join, because the migration from SQLite to etcd "+
			"requires a snapshot: %w", err)
	}
	return true, nil
}

// reconcileMigration reports whether a running K3s is migrating. If K3s is stopped, it removes the etcd data of an
// incomplete attempt.
func (d *Driver) reconcileMigration(ctx context.Context) (bool, error) {
	meta, err := d.rollback.readMeta()
	if err != nil || meta.MigrationAttempts == 0 {
		return false, err
	}
	running, err := d.units.isRunning(ctx, Server)
	if err == nil && !running {
		err = d.units.stop(ctx, Server) // systemd may be about to restart it
	}
	if err != nil {
		return false, err
	}
	if d.migrationComplete(running) {
		d.opts.Log.Info("migrated the datastore from SQLite to etcd")
		meta.MigrationAttempts, meta.RollbackSnapshot = 0, ""
		return false, d.rollback.writeMeta(meta) // also syncs K3s's rename of the SQLite file
	}
	if running {
		return meta.MigrationAttempts <= maxMigrationAttempts, nil
	}
	if err := undoMigration(d.opts.Root); err != nil {
		return false, fmt.Errorf("undo an incomplete migration from SQLite to etcd: %w", err)
	}
	if meta.MigrationAttempts == maxMigrationAttempts {
		meta.MigrationAttempts++ // give up; the extra count distinguishes this from a running last attempt
		err = d.rollback.writeMeta(meta)
	}
	return false, err
}

// migrationComplete reports whether K3s can start from etcd from now on. In doubt it reports true, since undoing a
// complete migration would lose the writes that followed it.
func (d *Driver) migrationComplete(running bool) bool {
	switch {
	case exists(d.opts.Root + upstream.SQLite):
		return false
	case running:
		return d.State().Serving
	}
	saved, err := etcd.HasKey(d.opts.Root+upstream.EtcdDir, upstream.BootstrapKeyPrefix)
	return saved || err != nil || !exists(d.opts.Root+upstream.SQLiteMigrated)
}

// undoMigration makes SQLite the datastore again. K3s must be stopped.
func undoMigration(root string) error {
	if !exists(root + upstream.SQLite) {
		if err := durable.Rename(root+upstream.SQLiteMigrated, root+upstream.SQLite); err != nil {
			return err
		}
	}
	return remove(root + upstream.EtcdDir)
}

// beginMigration prepares K3s's next start and reports whether that start migrates to etcd.
func (d *Driver) beginMigration(ctx context.Context, spec Spec) (bool, error) {
	if !spec.MigrateToEtcd || !exists(d.opts.Root+upstream.SQLite) {
		return false, nil
	}
	if running, err := d.units.isRunning(ctx, Server); err != nil || running {
		return false, err
	}
	meta, err := d.rollback.readMeta()
	if err != nil || meta.OnTrial || meta.MigrationAttempts >= maxMigrationAttempts {
		return false, err
	}
	if err := d.units.stop(ctx, Server); err != nil { // systemd may be about to restart it
		return false, err
	}
	if !hasClusterKeys(d.opts.Root, spec) {
		// K3s starts on SQLite once more, which restores the keys. needsMigration then begins the migration again.
		meta.MigrationAttempts = 0
		return false, d.rollback.writeMeta(meta)
	}
	if err := d.Sync(); err != nil {
		d.opts.Log.Warn("migrating to etcd although K3s's keys could not be flushed to disk", "error", err)
	}
	if meta.MigrationAttempts == 0 {
		taken, err := d.rollback.takeSnapshot(snapshot.Snapshot{K3s: meta.K3s, Reason: "before the migration " +
			"from SQLite to etcd"})
		if err != nil {
			d.opts.Log.Warn("cannot snapshot the datastore; postponing the migration to etcd", "error", err)
			return false, nil //nolint:nilerr // needsMigration reports the cause
		}
		d.opts.Log.Info("took a snapshot of the datastore", "reason", taken.Reason)
	}
	meta.MigrationAttempts++
	return true, errors.Join(d.rollback.writeMeta(meta), remove(d.opts.Root+upstream.EtcdDir))
}

// hasClusterKeys reports whether the migration would keep the cluster's CAs and the key that encrypts its Secrets. They
// are missing after a restore on another machine, and after removeEmptyFiles has removed what a power cut left empty.
func hasClusterKeys(root string, spec Spec) bool {
	encrypts, _ := strconv.ParseBool(userSetting(root, spec.Args, "secrets-encryption")) // false if unset
	if encrypts && !exists(root+upstream.EncryptionConfig) {
		return false
	}
	return !slices.ContainsFunc(upstream.ClusterKeys, func(path string) bool { return !exists(root + path) })
}
