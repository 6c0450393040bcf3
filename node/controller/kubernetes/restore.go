package kubernetes

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller"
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
	}
	Image interface {
		// HasPassed reports whether the running OS image has passed its boot assessment.
		HasPassed() bool
	}
	// Cluster deletes the snapshot's stale Nodes and node passwords.
	Cluster NodeDeleter

	downgradedSince time.Time // since when K3s has been older than its datastore and not serving
}

// NodeDeleter deletes Nodes and node passwords from a cluster.
type NodeDeleter interface {
	DeleteNode(ctx context.Context, name string, precondition func(context.Context) error) error
	DeleteNodePassword(ctx context.Context, name string) error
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
	restoredHere := last.Node == s.Self && last.Step == roles.RestoreStarted && marker.Restored == last.N
	if !restoredHere || !r.Distro.State().Serving {
		return result, nil
	}
	if err := r.deleteStaleNodes(ctx, s); err != nil {
		return result, err
	}
	record, _, err := roles.Read[roles.Restore](s.View, roles.KeyRestore)
	if err != nil {
		return result, err
	}
	record.Value.Step = roles.RestoreServing
	if committed, err := site.Commit(ctx, r.Ledger, roles.KeyRestore, record, decisions.Txn{}); err != nil || !committed {
		return result, err
	}
	site.LogDecisions(r.Log, r.Event, "restore", "the cluster was restored from snapshot "+last.Snapshot)
	return result, nil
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
