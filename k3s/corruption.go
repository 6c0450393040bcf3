package k3s

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/muster-edge/muster/k3s/etcd"
	"github.com/muster-edge/muster/k3s/sqlite"
	"github.com/muster-edge/muster/k3s/upstream"
)

// detectCorruption checks the datastore of a server whose K3s keeps exiting, and records any damage in the state. It
// stops K3s once to read the data, since a wrong flag or a full disk also makes K3s exit. The caller holds opMu, and
// starts K3s again in any case: if K3s then serves, the finding was wrong and the watcher withdraws it.
func (d *Driver) detectCorruption(ctx context.Context, spec Spec) error {
	now := d.State()
	if now.Serving {
		d.datastoreChecked = false
	}
	ownDatastore := spec.Role == Server && spec.DatastoreEndpoint == ""
	if !now.CrashLooping || d.datastoreChecked || !ownDatastore {
		return nil
	}
	if err := d.units.stop(ctx, Server); err != nil {
		return err
	}
	d.datastoreChecked = true // whatever the result, or K3s would be stopped again before it can come up
	err := checkDatastore(d.opts.Root)
	if log, _ := d.units.journal(ctx, unitName(Server)); err == nil && upstream.HasLostEtcdEntries(log) {
		err = fmt.Errorf("%w: etcd has lost entries that it had acknowledged", etcd.ErrCorrupt)
	}
	switch {
	case errors.Is(err, etcd.ErrCorrupt):
		d.opts.Log.Error("K3s cannot start", "error", err)
	case err != nil:
		d.opts.Log.Warn("cannot check the datastore", "error", err)
		err = nil
	}
	d.setCorruption(err)
	return nil
}

// checkDatastore inspects the datastore of a stopped server. The error wraps etcd.ErrCorrupt if it is damaged.
func checkDatastore(root string) error {
	err := sqlite.Check(root + upstream.SQLite)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return etcd.Check(root + upstream.EtcdDir)
	case errors.Is(err, sqlite.ErrMalformed), errors.Is(err, sqlite.ErrEmpty):
		return fmt.Errorf("%w: %w", etcd.ErrCorrupt, err)
	}
	return err
}

// errDatastoreLost is the corruption of a server whose datastore has disappeared.
var errDatastoreLost = errors.New("the datastore is missing, empty or truncated")

// checkDataLoss keeps K3s stopped if it has lost the data that it served. Alone, it would create an empty cluster, and
// reinstall the application without its volumes. With peers, it would join as an etcd member that has forgotten its votes.
//
// Other damage to SQLite is only recorded: K3s may well serve in spite of it, or hang without ever exiting.
func (d *Driver) checkDataLoss(ctx context.Context, spec Spec) error {
	isLost := !hasDatastore(d.opts.Root) || lacksEtcdLog(d.opts.Root)
	d.isRejoining = d.isRejoining && isLost
	// The site learns of a new member's data only once the node has been Ready for a while.
	hadDatastore := spec.HadDatastore || (hasJoined(d.opts.Root, spec.Role) && !spec.DiscardEtcd)
	if !hadDatastore || spec.DatastoreEndpoint != "" || d.isRejoining {
		return nil
	}
	needsCheck := spec.HasTiebreaker || !hasJoined(d.opts.Root, Server)
	if !isLost && !d.lossChecked && needsCheck {
		if running, err := d.units.isRunning(ctx, Server); err != nil || running {
			d.lossChecked = running
			return err
		}
		err := checkDatastore(d.opts.Root)
		isLost = errors.Is(err, sqlite.ErrEmpty) || errors.Is(err, etcd.ErrTruncated)
		d.lossChecked = !isLost
		if errors.Is(err, sqlite.ErrMalformed) {
			d.setCorruption(err)
		}
	}
	wasLost := errors.Is(d.State().Datastore.Corruption, errDatastoreLost)
	if isLost != wasLost { // root may have put the files back
		if err := d.stop(ctx); err != nil {
			return err
		}
	}
	if !isLost {
		return nil
	}
	if !wasLost {
		d.setCorruption(errDatastoreLost)
	}
	return fmt.Errorf("%w: %w", ErrCorrupt, errDatastoreLost)
}

// lacksEtcdLog reports whether the directory of etcd's WAL has no segment. K3s looks only for the directory, and etcd
// would then bootstrap a new member.
func lacksEtcdLog(root string) bool {
	entries, err := os.ReadDir(root + upstream.EtcdWAL)
	return err == nil && !slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return filepath.Ext(e.Name()) == ".wal" })
}

// preserveCorruptDatastore archives a corrupt datastore, replacing any earlier one, and returns its new path. It does
// nothing if the disk lacks space for a second datastore of that size, which the cluster's data may need.
func (d *Driver) preserveCorruptDatastore() (string, error) {
	if !errors.Is(checkDatastore(d.opts.Root), etcd.ErrCorrupt) && !exists(d.opts.Root+corruptServerDir+partialSuffix) {
		return "", nil
	}
	if err := d.rollback.snapshots.CheckSpace(); err != nil {
		d.opts.Log.Warn("cannot back up the corrupt datastore", "error", err)
		return "", nil
	}
	return archiveDatastore(d.opts.Root, corruptServerDir)
}
