package kubernetes

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
)

// DataManager applies the actions of [nextAction] to the Kubernetes data on this disk, and maintains its [DataMarker].
type DataManager struct {
	controller.Env

	StateDir string
	Distro   k3s.Distro
	Replica  interface{ Site() ledger.Site }

	resetWithout string // the member that an etcd reset dropped
	flushed      bool   // this process has synced K3s's data after Ready
	keysFlushed  bool   // this process has synced the K3s server's keys
}

func (d *DataManager) markerPath() string { return filepath.Join(d.StateDir, DataMarkerFile) }

// apply performs an action on K3s and its data, and then updates the marker.
func (d *DataManager) apply(ctx context.Context, s *site.Snapshot, act action, spec k3s.Spec) error {
	event := ""
	switch act.kind {
	case actionStop:
		d.Log.Warn("stopping K3s", "reason", act.reason)
		return d.Distro.Stop(ctx)
	case actionBackUpAndStop:
		d.Log.Warn("stopping K3s", "reason", act.reason)
		one := snapshot.Snapshot{K3s: d.Distro.State().Version, Reason: "before K3s stopped: " + act.reason, Pinned: true}
		if _, err := d.Distro.TakeSnapshot(ctx, one); err != nil {
			d.Log.Warn("cannot snapshot the datastore", "error", err)
			return d.Distro.Stop(ctx)
		}
		return nil
	case actionWipe:
		backupDir, err := d.Distro.Wipe(ctx, act.rejoins)
		if err != nil {
			return fmt.Errorf("wipe this node's Kubernetes data: %w", err)
		}
		d.keysFlushed = false
		event = "wiped this node's Kubernetes data"
		if backupDir != "" {
			act.reason += "; a backup is in " + backupDir
		}
		d.Log.Warn("Kubernetes data wiped", "reason", act.reason)
	case actionRestart:
		if err := d.Distro.Stop(ctx); err != nil {
			return err
		}
		event = "restarted K3s to clear its caches"
	case actionResetEtcd, actionRestore:
		if err := d.resetEtcd(ctx, act, spec); err != nil {
			return err
		}
		if r := s.State.Replacement; r != nil && act.kind == actionResetEtcd {
			d.resetWithout = r.EtcdMember
		}
		if event = "etcd reset to a single member"; act.kind == actionRestore {
			event = "datastore restored from a snapshot"
		}
		d.Log.Warn("etcd reset to a single member", "reason", act.reason)
	}
	if err := WriteDataMarker(d.markerPath(), act.marker); err != nil {
		return err
	}
	if event != "" {
		d.Event("kubernetes", event, act.reason)
	}
	return nil
}

// resetEtcd makes this node the only member of its etcd, at its current address. It discards the recorded address and
// member list.
func (d *DataManager) resetEtcd(ctx context.Context, act action, spec k3s.Spec) error {
	marker, err := ReadDataMarker(d.markerPath())
	if err != nil {
		return err
	}
	marker.Address = netip.Addr{}
	if err := WriteDataMarker(d.markerPath(), marker); err != nil {
		return err
	}
	if act.kind == actionRestore {
		err = d.Distro.Restore(ctx, spec, act.reason)
	} else {
		spec.ServerURL = ""
		err = d.Distro.ResetCluster(ctx, spec)
	}
	if err != nil {
		return err
	}
	if err := durable.RemoveIfExists(filepath.Join(d.StateDir, EtcdFile)); err != nil {
		return fmt.Errorf("remove the saved etcd member list: %w", err)
	}
	return nil
}

// flushKeys syncs a server's keys to disk before etcd depends on it. If a power cut lost them, the other members would
// lack quorum, and this server would wait for them.
func (d *DataManager) flushKeys(now k3s.State) error {
	if now.CAHash == "" || d.keysFlushed {
		return nil
	}
	err := d.Distro.Sync()
	d.keysFlushed = err == nil
	return err
}

// markReady syncs K3s's data to disk once the node is Ready, because other nodes then depend on it, and records the
// node's Kubernetes address.
func (d *DataManager) markReady(marker DataMarker, address netip.Addr) error {
	if !d.flushed || marker.Address != address {
		if err := d.Distro.Sync(); err != nil {
			return err
		}
		d.flushed = true
	}
	marker.Address = address
	return WriteDataMarker(d.markerPath(), marker)
}

// Detach stops K3s, which would otherwise keep running on the old mesh, and marks its data as belonging to a merged
// site.
func (d *DataManager) Detach(ctx context.Context, site string) error {
	if err := d.Distro.Stop(ctx); err != nil {
		return fmt.Errorf("stop K3s: %w", err)
	}
	marker, err := ReadDataMarker(d.markerPath())
	if err != nil || marker.Epoch == 0 {
		return err
	}
	marker.Site = site
	if err := marker.save(d.markerPath()); err != nil {
		return fmt.Errorf("write the Kubernetes data marker: %w", err)
	}
	return nil
}

// archiveMergedSiteData archives any local cluster data of a merged site.
func (d *DataManager) archiveMergedSiteData(ctx context.Context) error {
	marker, err := ReadDataMarker(d.markerPath())
	if err != nil || marker.Site == "" || marker.Site == d.Replica.Site().ID {
		return err
	}
	data, volumes, err := ArchiveData(ctx, d.Distro)
	if err == nil {
		err = repair.SpareOf(d.markerPath()).Remove()
	}
	if err != nil {
		return fmt.Errorf("leave the cluster of site %s: %w", marker.Site, err)
	}
	reason := "site " + marker.Site + " was merged into another site"
	d.Log.Warn("Kubernetes data archived", "reason", reason, "path", data, "volumes", volumes)
	d.Event("kubernetes", "archived this node's Kubernetes data", reason)
	return nil
}

// ArchiveData removes this node from its cluster without deleting user data. It returns the new paths of the datastore
// and the local volumes, each "" if there was none.
func ArchiveData(ctx context.Context, distro k3s.Distro) (data, volumes string, err error) {
	if err = distro.Stop(ctx); err == nil {
		data, err = k3s.ArchiveDatastore()
	}
	if err == nil {
		volumes, err = distro.Wipe(ctx, false)
	}
	return data, volumes, err
}
