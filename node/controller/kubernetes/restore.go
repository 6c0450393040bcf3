package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Restore completes a snapshot's restore, and starts one if K3s cannot read its data after a rollback. [DataManager]
// replaces the datastore itself.
type Restore struct {
	controller.Env

	StateDir string
	Replica  site.LedgerReader
	Distro   interface {
		State() k3s.State
		CommitUpgrade() error
		Sync() error
	}
	Snapshots snapshot.Store
	Image     interface {
		// HasPassed reports whether the running OS image has passed its boot assessment.
		HasPassed() bool
	}
	Cluster RestoredCluster

	downgradedSince time.Time // since when K3s has been older than its datastore and not serving
}

// RestoredCluster removes what a snapshot says about former nodes. *admin.Cluster implements it.
type RestoredCluster interface {
	NodeNames(context.Context) ([]string, error)
	DeleteNode(ctx context.Context, name string, precondition func(context.Context) error) error
	DeleteNodePassword(ctx context.Context, name string) error
	MarkAllVolumesLost(ctx context.Context, id string, precondition func(context.Context) error) error
}

// K3s is presumed unable to read a newer version's datastore if it has crash-looped for crashLoopTimeout, or run
// without serving for notServingTimeout. Any other startup dependency is available by then.
const (
	crashLoopTimeout  = 2 * time.Minute
	notServingTimeout = 10 * time.Minute
)

// Reconcile implements [controller.Reconciler].
func (r *Restore) Reconcile(ctx context.Context, s *site.Snapshot) (result controller.Result, err error) {
	if s.IsMaster() {
		result.Next = checkInterval
	}
	last := s.State.Restore
	if !last.InProgress() {
		result.Conditions, err = r.restoreAfterRollback(ctx, s)
		return result, err
	}
	r.downgradedSince = time.Time{}
	marker, err := ReadDataMarker(filepath.Join(r.StateDir, DataMarkerFile))
	if err != nil {
		return result, err
	}
	restoredHere := last.IsStartedOn(s.Self) && marker.Restored == last.N
	if !restoredHere || !r.Distro.State().Serving {
		return result, nil
	}
	if err := r.deleteStaleNodes(ctx, s); err != nil {
		return result, err
	}
	var txn decisions.Txn
	if last.CAHash != "" {
		if txn, err = r.adoptCluster(ctx, s); err != nil {
			return result, err
		}
	}
	record, _, err := roles.Read[roles.Restore](s.View, roles.KeyRestore)
	if err != nil {
		return result, err
	}
	record.Value.Step = roles.RestoreServing
	if committed, err := site.Commit(ctx, r.Ledger, roles.KeyRestore, record, txn); err != nil || !committed {
		return result, err
	}
	site.LogDecisions(r.Log, r.Event, "restore", "the cluster was restored from snapshot "+last.Snapshot)
	return result, nil
}

// adoptCluster removes the former nodes from another cluster's data, and returns the transaction that makes it the
// site's cluster. It keeps this master's Node, because K3s would remove its etcd member too.
func (r *Restore) adoptCluster(ctx context.Context, s *site.Snapshot) (txn decisions.Txn, err error) {
	last := *s.State.Restore
	if r.Distro.State().CAHash != last.CAHash {
		return txn, fmt.Errorf("restore snapshot %s: K3s does not serve its CA", last.Snapshot)
	}
	names, err := r.Cluster.NodeNames(ctx)
	precondition := site.UnchangedCheck(r.Replica, s.View, roles.KeyRestore)
	for _, name := range names {
		if name != s.State.Names[s.Self] {
			err = errors.Join(err, r.Cluster.DeleteNode(ctx, name, precondition))
		}
	}
	if err != nil {
		return txn, err
	}
	if err := r.Cluster.MarkAllVolumesLost(ctx, string(last.FormerNodes), precondition); err != nil {
		return txn, err
	}
	if err := r.Distro.Sync(); err != nil {
		return txn, err // the site is about to depend on this disk
	}
	return r.nextEpoch(s)
}

// nextEpoch returns the transaction that commits the epoch and the server token of the restored cluster.
func (r *Restore) nextEpoch(s *site.Snapshot) (txn decisions.Txn, err error) {
	epoch, _, err := roles.Read[roles.Epoch](s.View, roles.KeyEpoch)
	if err != nil {
		return txn, err
	}
	epoch.Value = epoch.Value.After(*s.State.Restore)
	value, err := epoch.Encode()
	if err != nil {
		return txn, err
	}
	txn = txn.If(roles.KeyEpoch, epoch.Index).Set(roles.KeyEpoch, value)
	for _, part := range s.View.List(roles.SecretKey(roles.SecretKubeconfig)) { // publishCluster creates it again
		txn = txn.Delete(part.Key)
	}
	token, err := r.Snapshots.ServerToken(snapshot.Snapshot{Name: s.State.Restore.Snapshot})
	if err != nil {
		return txn, err
	}
	masters, err := site.PeersOf(s.State.Masters())
	if err != nil {
		return txn, err
	}
	return member.AddSecret(s.View, txn, roles.SecretServerToken, []byte(token), masters)
}

// deleteStaleNodes deletes the Nodes that have left the site since the snapshot was taken, or that may have been
// masters at that time. For all other Nodes it deletes only the node password, because a node that has wiped its data
// has a new password.
func (r *Restore) deleteStaleNodes(ctx context.Context, s *site.Snapshot) error {
	var members, stale []string
	for id, name := range s.State.Names {
		if s.State.Roles[id] == roles.Worker && s.State.RoleGenerations[id].HasChangedRole() {
			stale = append(stale, name)
		} else {
			members = append(members, name)
		}
	}
	for _, removed := range roles.All[roles.Removed](s.View, roles.PrefixRemoved) {
		stale = append(stale, removed.Name)
	}
	for _, revoked := range site.RevokedNodes(s.View) {
		stale = append(stale, revoked.Record.Hostname)
	}
	precondition := site.UnchangedCheck(r.Replica, s.View, roles.KeyRestore)
	for _, name := range stale {
		if name == "" || slices.Contains(members, name) {
			continue
		}
		if err := r.Cluster.DeleteNode(ctx, name, precondition); err != nil {
			return err
		}
	}
	for _, name := range members {
		if err := r.Cluster.DeleteNodePassword(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

// restoreAfterRollback restores a snapshot automatically in one case: this machine rolled back from an image that never
// passed its health check, its old K3s cannot read the upgraded datastore, and there is no other master.
func (r *Restore) restoreAfterRollback(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	now := r.Distro.State()
	upgraded := now.Datastore.OnTrial && !now.Datastore.Downgraded
	if upgraded && now.Serving && r.Image.HasPassed() {
		return nil, r.Distro.CommitUpgrade()
	}
	if !now.Datastore.Downgraded || now.Serving || !s.IsMaster() {
		r.downgradedSince = time.Time{}
		return nil, nil
	}
	if r.downgradedSince.IsZero() {
		r.downgradedSince = time.Now()
	}
	since := time.Since(r.downgradedSince)
	mayStillServe := now.Running && since < notServingTimeout+now.Datastore.RewriteTime
	if since < crashLoopTimeout || mayStillServe {
		return nil, nil
	}
	former, last := now.Datastore.RollbackSnapshot, s.State.Restore
	switch {
	case former == "":
		return condition.DatastoreTooNew.New().List(), nil
	case !now.Datastore.OnTrial, len(roles.Masters(s.View)) > 1, last != nil && last.Snapshot == former:
		return condition.DatastoreTooNewRestorable.New("snapshot", former).List(), nil
	}
	const reason = "K3s is not serving, and may be unable to read a datastore that a newer version changed"
	record, _, err := roles.Read[roles.Restore](s.View, roles.KeyRestore)
	if err != nil {
		return nil, err
	}
	record.Value = record.Value.Next(s.Self, former, reason, time.Now())
	committed, err := site.Commit(ctx, r.Ledger, roles.KeyRestore, record, decisions.Txn{})
	if committed {
		site.LogDecisions(r.Log, r.Event, "restore", "restoring the cluster from snapshot "+former+": "+reason)
	}
	return nil, err
}
