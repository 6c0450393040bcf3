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

// maxToEtcd is how many times K3s may try. Power cuts count, too. Some versions cannot do it (k3s issue 12478), and
// then the site keeps what it has.
const maxToEtcd = 5

// KeepsSQLite tells whether the server of this machine has its data in SQLite, or not yet all of them in etcd. After a
// no they stay in etcd, whenever the power fails.
func KeepsSQLite() (bool, error) {
	if exists(upstream.SQLite) {
		return true, nil
	}
	w, err := keeper{}.writer()
	return w.ToEtcd > 0, err
}

// leavesSQLite tells whether K3s is to turn SQLite into etcd, and has not begun. The error says why it cannot.
func (d *Driver) leavesSQLite(spec Spec) (bool, error) {
	if !spec.ToEtcd || !exists(d.opts.Root+upstream.SQLite) {
		return false, nil
	}
	w, err := d.keeper.writer()
	switch {
	case err != nil:
		return false, err
	case w.ToEtcd > maxToEtcd:
		return false, fmt.Errorf("K3s %s did not turn SQLite into etcd in %d tries, and no other master can join (its log says why; another version may do it)",
			w.K3s, maxToEtcd)
	case w.ToEtcd > 0, w.Trial: // the K3s before could not read an etcd, were this one taken back
		return false, nil
	case !hasClusterKeys(d.opts.Root, spec): // K3s is about to restore them
		return false, nil
	}
	if err := d.keeper.snapshots.Room(); err != nil {
		return false, fmt.Errorf("no other master can join, for K3s turns SQLite into etcd only after a snapshot: %w", err)
	}
	return true, nil
}

// turnsToEtcd tells whether K3s is about to, and runs. What an earlier try has left of etcd goes while K3s does not
// run.
func (d *Driver) turnsToEtcd(ctx context.Context) (bool, error) {
	w, err := d.keeper.writer()
	if err != nil || w.ToEtcd == 0 {
		return false, err
	}
	running, err := d.units.running(ctx, Server)
	if err == nil && !running {
		err = d.units.stop(ctx, Server) // it may be about to start again
	}
	if err != nil {
		return false, err
	}
	if d.migrationComplete(running) {
		d.opts.Log.Info("K3s has turned SQLite into etcd")
		w.ToEtcd, w.Former = 0, ""
		return false, d.keeper.setWriter(w) // which also flushes the new name of the file
	}
	if running {
		return w.ToEtcd <= maxToEtcd, nil
	}
	if err := undoMigration(d.opts.Root); err != nil {
		return false, fmt.Errorf("undo an incomplete migration from SQLite to etcd: %w", err)
	}
	if w.ToEtcd == maxToEtcd {
		w.ToEtcd++ // K3s goes on with SQLite. Else the last try would pass for that while it is at work
		err = d.keeper.setWriter(w)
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

// beginEtcd prepares K3s's next start, and tells whether that turns SQLite into etcd.
func (d *Driver) beginEtcd(ctx context.Context, spec Spec) (bool, error) {
	if !spec.ToEtcd || !exists(d.opts.Root+upstream.SQLite) {
		return false, nil
	}
	if running, err := d.units.running(ctx, Server); err != nil || running {
		return false, err
	}
	w, err := d.keeper.writer()
	if err != nil || w.Trial || w.ToEtcd >= maxToEtcd {
		return false, err
	}
	if err := d.units.stop(ctx, Server); err != nil { // it may be about to start again
		return false, err
	}
	if !hasClusterKeys(d.opts.Root, spec) {
		// K3s starts on SQLite once more, which restores the keys. leavesSQLite then begins the migration again.
		w.ToEtcd = 0
		return false, d.keeper.setWriter(w)
	}
	if err := d.Flush(); err != nil {
		d.opts.Log.Warn("migrating to etcd although K3s's keys could not be synced", "error", err)
	}
	if w.ToEtcd == 0 {
		taken, err := d.keeper.copy(snapshot.Snapshot{K3s: w.K3s, Reason: "before SQLite became etcd"})
		if err != nil {
			d.opts.Log.Warn("K3s keeps its data in SQLite, for no snapshot could be taken", "error", err)
			return false, nil //nolint:nilerr // leavesSQLite tells people
		}
		d.opts.Log.Info("took a snapshot of the datastore", "reason", taken.Reason)
	}
	w.ToEtcd++
	return true, errors.Join(d.keeper.setWriter(w), remove(d.opts.Root+upstream.EtcdDir))
}

// hasClusterKeys reports whether the migration would keep the cluster's CAs and the key that encrypts its Secrets. They
// are missing after a restore on another machine, and after dropEmpty has removed what a power cut left empty.
func hasClusterKeys(root string, spec Spec) bool {
	encrypts, _ := strconv.ParseBool(userSetting(root, spec.Args, "secrets-encryption")) // false if unset
	if encrypts && !exists(root+upstream.EncryptionConfig) {
		return false
	}
	return !slices.ContainsFunc(upstream.ClusterKeys, func(path string) bool { return !exists(root + path) })
}
