package k3s

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/muster-edge/muster/k3s/etcd"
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

// checkDatastore inspects the datastore of a stopped server. The error wraps etcd.ErrCorrupt if K3s cannot start with
// it. For SQLite, only the header is checked.
func checkDatastore(root string) error {
	const begin = "SQLite format 3\x00" // sqlite.org/fileformat.html
	file, err := os.Open(root + upstream.SQLite)
	if errors.Is(err, fs.ErrNotExist) {
		return etcd.Check(root + upstream.EtcdDir)
	}
	if err != nil {
		return err
	}
	defer file.Close()
	head := make([]byte, len(begin))
	if _, err := io.ReadFull(file, head); err == nil && string(head) != begin {
		return fmt.Errorf("%w: %s is not an SQLite database", etcd.ErrCorrupt, upstream.SQLite)
	}
	return nil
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
