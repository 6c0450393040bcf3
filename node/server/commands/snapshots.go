package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// snapshotStore holds the local snapshots.
var snapshotStore snapshot.Store

// Distro is the local K3s.
type Distro interface {
	State() k3s.State
	TakeSnapshot(ctx context.Context, snap snapshot.Snapshot) (snapshot.Snapshot, error)
}

// Snapshots lists the local snapshots, including K3s's own, the newest first.
func (c *Commands) Snapshots(context.Context, api.Empty) ([]api.Snapshot, error) {
	s, err := c.Watch.Snapshot()
	if err != nil {
		return nil, err
	}
	all, err := snapshotStore.List()
	resp := []api.Snapshot{}
	for _, snap := range append(all, snapshotStore.ListK3s()...) {
		resp = append(resp, toAPISnapshot(snap, c.NodeName(s.Self)))
	}
	api.SortSnapshots(resp)
	return resp, err
}

func toAPISnapshot(snap snapshot.Snapshot, node string) api.Snapshot {
	path := snap.Name
	if !filepath.IsAbs(path) {
		path = filepath.Join(snapshot.Dir, path)
	}
	return api.Snapshot{
		Name: filepath.Base(path), Node: node, CreatedAt: snap.Taken, K3s: snap.K3s, Reason: snap.Reason, Keep: snap.Pinned,
		Cluster: snap.Cluster, Sealed: snap.Sealed, Datastore: string(snap.Kind), Size: snap.Size, Path: path,
	}
}

// k3sSnapshotPath returns the path of one of K3s's own snapshots, or "" if none has this name.
func k3sSnapshotPath(name string) string {
	for _, snap := range snapshotStore.ListK3s() {
		if filepath.Base(snap.Name) == name {
			return snap.Name
		}
	}
	return ""
}

// RemoveSnapshot deletes a snapshot, unless it is being restored.
func (c *Commands) RemoveSnapshot(_ context.Context, name string) (api.Empty, error) {
	if s, err := c.Watch.Snapshot(); err == nil && s.State.Restore.InProgress() && s.State.Restore.Snapshot == name {
		return nil, fmt.Errorf("%w: snapshot %s is being restored", api.ErrRefused, name)
	}
	if k3sSnapshotPath(name) != "" {
		return nil, fmt.Errorf("%w: K3s manages snapshot %s. Run `k3s etcd-snapshot delete` on its node", api.ErrRefused, name)
	}
	return nil, wrapSnapshotNotFound(snapshotStore.Remove(name))
}

func wrapSnapshotNotFound(err error) error {
	if errors.Is(err, snapshot.ErrNotFound) {
		return api.UsageError(fmt.Errorf("%w on this node; see `muster snapshot list`", err))
	}
	return err
}

// TakeSnapshot takes a snapshot. A serving K3s keeps running.
func (c *Commands) TakeSnapshot(ctx context.Context, _ api.Empty) (api.Snapshot, error) {
	s, err := c.requireDatastore("take a snapshot")
	if err != nil {
		return api.Snapshot{}, err
	}
	all, err := snapshotStore.List()
	if err != nil {
		return api.Snapshot{}, err
	}
	if err := checkManualSnapshotLimit(all); err != nil {
		return api.Snapshot{}, err
	}
	now := c.Distro.State()
	req := snapshot.Snapshot{Cluster: now.CAHash, K3s: now.Version, Reason: "manual", Pinned: true, Manual: true}
	snap, err := snapshotStore.Save(ctx, req, func(w io.Writer) error { return c.Cluster.SaveEtcd(ctx, w) })
	// An online snapshot fails if K3s is down or etcd has lost quorum. Stopping K3s then does no harm, and its
	// controller starts it again.
	retryable := err != nil && !errors.Is(err, syscall.ENOSPC)
	if retryable && !now.Serving && !c.Distro.State().Serving {
		snap, err = c.Distro.TakeSnapshot(ctx, req)
	}
	if err != nil {
		return api.Snapshot{}, err
	}
	c.Event("snapshot", "took snapshot "+snap.Name, requestedBy(ctx))
	return toAPISnapshot(snap, c.NodeName(s.Self)), nil
}

// maxManualSnapshots limits the snapshots that users can create. Otherwise a stolen operator key could fill every
// master's disk, which etcd, Kubernetes and the audit log need.
const maxManualSnapshots = 10

func checkManualSnapshotLimit(all []snapshot.Snapshot) error {
	manual := 0
	for _, snap := range all {
		if snap.Pinned && snap.Manual {
			manual++
		}
	}
	if manual >= maxManualSnapshots {
		return fmt.Errorf("%w: this node has reached its limit with %d manual snapshots. Copy those that you need, "+
			"then run `muster snapshot remove NAME`", api.ErrRefused, manual)
	}
	return nil
}

// requireDatastore returns the current snapshot of the site, or an error unless this node is a master with a local
// datastore.
func (c *Commands) requireDatastore(action string) (*site.Snapshot, error) {
	s, err := c.requireMaster(action)
	switch {
	case err != nil:
		return nil, err
	case s.State.Policy.ExternalDB != "":
		return nil, fmt.Errorf("%w: %s: the cluster uses an external datastore (%s). Use that datastore's own tools",
			api.ErrRefused, action, s.State.Policy.ExternalDB)
	case s.State.CAHash() == "":
		return nil, fmt.Errorf("%w: %s: this site has no Kubernetes cluster, or the cluster is not "+
			"initialised yet", api.ErrRefused, action)
	}
	return s, nil
}

// RestoreSnapshot plans a restore of the cluster from a snapshot. With Confirm, it starts the restore.
func (c *Commands) RestoreSnapshot(ctx context.Context, req api.RestoreRequest) (api.Restore, error) {
	backup, err := c.findHeldBackup(req)
	if err != nil {
		return api.Restore{}, err
	}
	if backup != nil {
		return c.restoreFromBackup(ctx, backup, req)
	}
	s, err := c.requireDatastore("restore a snapshot")
	if err != nil {
		return api.Restore{}, err
	}
	record, _, err := roles.Read[roles.Restore](s.View, roles.KeyRestore)
	if err != nil {
		return api.Restore{}, err
	}
	if req.Cancel {
		if !record.Value.IsCancellable() {
			return api.Restore{}, api.UsageError(errors.New("there is no restore in progress that can be cancelled"))
		}
		record.Value.Step = roles.RestoreCancelling
		return c.commitRestore(ctx, record)
	}
	snap, err := c.findSnapshot(req)
	if err != nil {
		return api.Restore{}, err
	}
	if err := c.checkRestore(s, snap); err != nil {
		return api.Restore{}, fmt.Errorf("%w: restore %s: %w", api.ErrRefused, req.Snapshot, err)
	}
	if err := snapshotStore.CheckSpace(); err != nil { // otherwise this would fail only after all masters have stopped
		return api.Restore{}, fmt.Errorf("restore %s: back up the current datastore: %w", req.Snapshot, err)
	}
	isOther := isOtherCluster(s, snap)
	if !req.Confirm {
		return api.Restore{
			Snapshot: snap.Name, Node: c.NodeName(s.Self), OtherCluster: isOther, Effects: c.restoreEffects(s, snap),
		}, nil
	}
	switch {
	case filepath.IsAbs(snap.Name):
		snap, err = snapshotStore.Import(snap.Name, snap)
	case snap.Sealed:
		key := req.Key
		if key == "" {
			key, err = c.Secrets.Open(s.View, roles.SecretSnapshotKey)
		}
		if err == nil {
			snap, err = snapshotStore.Unseal(snap.Name, key)
		}
	}
	if err != nil {
		return api.Restore{}, err
	}
	record.Value = record.Value.Next(s.Self, snap.Name, requestedBy(ctx), time.Now())
	if isOther {
		if record.Value, err = withOtherCluster(record.Value, snap); err != nil {
			return api.Restore{}, err
		}
	}
	return c.commitRestore(ctx, record)
}

// findSnapshot returns the requested snapshot. A snapshot file that has not been imported yet is identified by its
// path.
func (c *Commands) findSnapshot(req api.RestoreRequest) (snapshot.Snapshot, error) {
	if f := req.File; f != nil {
		if req.Confirm {
			return snapshot.Snapshot{}, api.UsageError(errors.New("a file must be imported before it is restored"))
		}
		return snapshot.Snapshot{
			Name: req.Snapshot, Taken: f.CreatedAt, Cluster: f.Cluster, K3s: f.K3s, Kind: snapshot.Kind(f.Datastore),
		}, nil
	}
	path := cmp.Or(k3sSnapshotPath(req.Snapshot), req.Snapshot)
	if !filepath.IsAbs(path) {
		snap, err := snapshotStore.Find(path)
		return snap, wrapSnapshotNotFound(err)
	}
	info, err := os.Stat(path)
	if err != nil {
		return snapshot.Snapshot{}, api.UsageError(err)
	}
	return snapshot.Snapshot{
		Name: path, Taken: info.ModTime(), Reason: "imported from " + path, Kind: snapshot.Etcd, Pinned: true,
	}, snapshot.Verify(path)
}

func (c *Commands) checkRestore(s *site.Snapshot, snap snapshot.Snapshot) error {
	now := c.Distro.State().Version
	kind, err := snapshotStore.Kind()
	if err != nil { // this node has no datastore
		kind = snap.Kind
		if isOtherCluster(s, snap) {
			kind = siteDatastore(s)
		}
	}
	switch r := s.State.Replacement; {
	case kind != snap.Kind:
		return fmt.Errorf("the snapshot is from %s, but this cluster uses %s. A site that is installed with one master "+
			"uses sqlite, and one with more uses etcd", snap.Kind, kind)
	case snap.Corrupt:
		return errors.New("the snapshot was taken from a corrupt datastore, so K3s cannot start with it")
	case isOtherCluster(s, snap) && snap.Sealed:
		return errors.New("the backup belongs to another cluster, whose snapshot key is no longer available")
	case s.State.Restore.InProgress() && s.IsMaster(): // on a worker, the restoring master is lost
		return fmt.Errorf("snapshot %s on %s is already being restored; cancel that with `muster snapshot restore --cancel`",
			s.State.Restore.Snapshot, c.NodeName(s.State.Restore.Node))
	case r != nil && r.Old == s.Self:
		return errors.New("this master is being replaced or removed; run the command on another master")
	case skew.Parse(now).Before(skew.Parse(snap.K3s)):
		return fmt.Errorf("the snapshot is from K3s %s, and this node's older K3s %s may be unable to read it", snap.K3s, now)
	}
	return nil
}

func siteDatastore(s *site.Snapshot) snapshot.Kind {
	if s.State.UsesEtcd() {
		return snapshot.Etcd
	}
	return snapshot.SQLite
}

// restoreEffects describes the consequences of a restore.
func (c *Commands) restoreEffects(s *site.Snapshot, snap snapshot.Snapshot) []string {
	if isOtherCluster(s, snap) {
		return otherClusterEffects(snap)
	}
	all := []string{
		fmt.Sprintf("All changes in Kubernetes since %s are lost. The current state is saved as a snapshot on this node.",
			snap.Taken.Local().Format(time.DateTime)),
		"The Kubernetes API is unavailable for a few minutes. Pods that exist in the snapshot keep running.",
	}
	others := slices.DeleteFunc(s.State.Masters(), func(id roles.NodeID) bool { return id == s.Self })
	if len(others) > 0 {
		all = append(all, fmt.Sprintf("The other masters (%s) stop K3s, and rejoin once the snapshot is restored. "+
			"Their local volumes are kept.",
			roles.JoinNames(roles.SortedNames(others, c.NodeName))))
	}
	if len(others)+1 < len(s.State.Roles) {
		all = append(all, "K3s restarts on the workers.")
	}
	return all
}

func (c *Commands) commitRestore(ctx context.Context, record roles.Record[roles.Restore]) (api.Restore, error) {
	if err := commit(ctx, c, roles.KeyRestore, record); err != nil {
		return api.Restore{}, fmt.Errorf("restore a snapshot: %w", err)
	}
	action := "restoring snapshot " + record.Value.Snapshot
	if record.Value.Step == roles.RestoreCancelling {
		action = "the restore was cancelled"
	}
	c.Event("restore", action, requestedBy(ctx))
	return c.toAPIRestore(record.Value), nil
}

func (c *Commands) toAPIRestore(r roles.Restore) api.Restore {
	return api.Restore{Snapshot: r.Snapshot, Node: c.NodeName(r.Node), OtherCluster: r.CAHash != "", Effects: []string{}, Step: r.Step}
}

// RestoreStatus returns the progress of the last restore.
func (c *Commands) RestoreStatus(context.Context, api.Empty) (api.Restore, error) {
	s, err := c.Watch.Snapshot()
	if err != nil || s.State.Restore == nil {
		return api.Restore{Effects: []string{}}, err
	}
	return c.toAPIRestore(*s.State.Restore), nil
}
