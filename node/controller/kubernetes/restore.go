package kubernetes

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Restore has the cluster go back to a snapshot that this master has. Data puts the snapshot in the datastore's place;
// what comes before and after that is done here.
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
	// Cluster forgets what the snapshot knows of nodes that are others by now.
	Cluster NodeDeleter

	downgradedSince time.Time // since when K3s here is one that may not read its datastore
}

// NodeDeleter is a cluster that nodes can be taken out of, or their passwords.
type NodeDeleter interface {
	DeleteNode(ctx context.Context, name string, precondition func(context.Context) error) error
	DeleteNodePassword(ctx context.Context, name string) error
}

// K3s does not read what a newer one left if it has ended again and again for crashLoopTimeout, or has run without serving
// for notServingTimeout: whatever else a machine lacks when it starts is there by then.
const (
	crashLoopTimeout  = 2 * time.Minute
	notServingTimeout = 10 * time.Minute
)

// Info implements [controller.Controller].
func (*Restore) Info() controller.Info {
	return controller.Info{
		Name: "datastore-restore", Scope: controller.Member, Period: 10 * time.Second,
		Description: "Completes the restore of a snapshot, and starts one if K3s cannot read its data after a rollback.",
	}
}

// Reconcile implements [controller.Controller].
func (r *Restore) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	last := s.State.Restore
	if !last.InProgress() {
		return r.restoreAfterRollback(ctx, s)
	}
	r.downgradedSince = time.Time{}
	marker, err := ReadDataMarker(filepath.Join(r.StateDir, DataMarkerFile))
	if err != nil {
		return nil, err
	}
	restoredHere := last.Node == s.Self && last.Step == roles.RestoreStarted && marker.Restored == last.N
	if !restoredHere || !r.Distro.State().Serving {
		return nil, nil
	}
	if err := r.deleteStaleNodes(ctx, s); err != nil {
		return nil, err
	}
	record, _, err := roles.Read[roles.Restore](s.View, roles.KeyRestore)
	if err != nil {
		return nil, err
	}
	record.Value.Step = roles.RestoreServing
	if committed, err := site.Commit(ctx, r.Ledger, roles.KeyRestore, record, decisions.Txn{}); err != nil || !committed {
		return nil, err
	}
	site.LogDecisions(r.Log, r.Event, "restore", "the cluster went back to the snapshot "+last.Snapshot)
	return nil, nil
}

// deleteStaleNodes takes out of the cluster who left the site since the snapshot was taken (history S37), or was a master
// then, and the passwords by which it knows the nodes: who began anew has another one.
func (r *Restore) deleteStaleNodes(ctx context.Context, s *site.Snapshot) error {
	var members, stale []string
	for id, name := range s.State.Names {
		if s.State.Roles[id] == roles.Worker && s.State.RoleGenerations[id].N > 0 {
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

// restoreAfterRollback has the cluster go back by itself in one case: this machine fell back from an image that never proved
// good, its old K3s does not read what the new one made of the datastore, and no other master has it (history S25).
func (r *Restore) restoreAfterRollback(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	now := r.Distro.State()
	upgraded := now.Datastore.OnTrial && !now.Datastore.Downgraded
	if upgraded && now.Serving && r.Image.HasPassed() {
		return nil, r.Distro.CommitUpgrade()
	}
	if !now.Datastore.Downgraded || now.Serving || !s.State.Roles[s.Self].IsMaster() {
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
		site.LogDecisions(r.Log, r.Event, "restore", "the cluster goes back to the snapshot "+former+": "+reason)
	}
	return nil, err
}
