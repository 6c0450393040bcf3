package k3s

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/k3s/etcd"
	"github.com/muster-edge/muster/node/k3s/snapshot"
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// The only server of a cluster keeps its data in SQLite, which no other server can join. Started with cluster-init, K3s
// migrates the data to a new etcd. If K3s exits before the end, its next start uses the partial etcd or fails (see
// upstream.SQLite and upstream.BootstrapKeyPrefix).
//
// So the driver takes a snapshot first, and records beside the datastore that the migration has begun. Until it is
// complete systemd does not restart K3s, and each further attempt starts from SQLite again.

// maxMigrationAttempts is how many times K3s may try. Power cuts count, too. Some versions cannot do it (k3s issue 12478), and
// then the site keeps what it has.
const maxMigrationAttempts = 5

// UsesSQLite tells whether the server of this machine has its data in SQLite, or not yet all of them in etcd. After a
// no they stay in etcd, whenever the power fails.
func UsesSQLite() (bool, error) {
	if exists(upstream.SQLite) {
		return true, nil
	}
	meta, err := rollbackStore{}.readMeta()
	return meta.MigrationAttempts > 0, err
}

// needsMigration tells whether K3s is to turn SQLite into etcd, and has not begun. The error says why it cannot.
func (d *Driver) needsMigration(spec Spec) (bool, error) {
	if !spec.MigrateToEtcd || !exists(d.opts.Root+upstream.SQLite) {
		return false, nil
	}
	meta, err := d.rollback.readMeta()
	switch {
	case err != nil:
		return false, err
	case meta.MigrationAttempts > maxMigrationAttempts:
		return false, fmt.Errorf("K3s %s did not turn SQLite into etcd in %d tries, and no other master can join "+
			"(its log says why; another version may do it)",
			meta.K3s, maxMigrationAttempts)
	case meta.MigrationAttempts > 0, meta.OnTrial: // the K3s before could not read an etcd, were this one taken back
		return false, nil
	case !hasClusterKeys(d.opts.Root, spec): // K3s is about to restore them
		return false, nil
	}
	if err := d.rollback.snapshots.CheckSpace(); err != nil {
		return false, fmt.Errorf("no other master can join, for K3s turns SQLite into etcd only after a snapshot: %w", err)
	}
	return true, nil
}

// reconcileMigration tells whether K3s is about to, and runs. What an earlier try has left of etcd goes while K3s does not
// run.
func (d *Driver) reconcileMigration(ctx context.Context) (bool, error) {
	meta, err := d.rollback.readMeta()
	if err != nil || meta.MigrationAttempts == 0 {
		return false, err
	}
	running, err := d.units.isRunning(ctx, Server)
	if err == nil && !running {
		err = d.units.stop(ctx, Server) // it may be about to start again
	}
	if err != nil {
		return false, err
	}
	if d.migrationComplete(running) {
		d.opts.Log.Info("K3s has turned SQLite into etcd")
		meta.MigrationAttempts, meta.RollbackSnapshot = 0, ""
		return false, d.rollback.writeMeta(meta) // which also flushes the new name of the file
	}
	if running {
		return meta.MigrationAttempts <= maxMigrationAttempts, nil
	}
	if err := undoMigration(d.opts.Root); err != nil {
		return false, fmt.Errorf("undo an incomplete migration from SQLite to etcd: %w", err)
	}
	if meta.MigrationAttempts == maxMigrationAttempts {
		meta.MigrationAttempts++ // K3s goes on with SQLite. Else the last try would pass for that while it is at work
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

// beginMigration prepares K3s's next start, and tells whether that turns SQLite into etcd.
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
	if err := d.units.stop(ctx, Server); err != nil { // it may be about to start again
		return false, err
	}
	if !hasClusterKeys(d.opts.Root, spec) {
		// K3s starts on SQLite once more, which restores the keys. needsMigration then begins the migration again.
		meta.MigrationAttempts = 0
		return false, d.rollback.writeMeta(meta)
	}
	if err := d.Sync(); err != nil {
		d.opts.Log.Warn("migrating to etcd although K3s's keys could not be synced", "error", err)
	}
	if meta.MigrationAttempts == 0 {
		taken, err := d.rollback.takeSnapshot(snapshot.Snapshot{K3s: meta.K3s, Reason: "before SQLite became etcd"})
		if err != nil {
			d.opts.Log.Warn("K3s keeps its data in SQLite, for no snapshot could be taken", "error", err)
			return false, nil //nolint:nilerr // needsMigration tells people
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
