package commands

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/snapshot/archive"
	"github.com/muster-edge/muster/node/controller/recovery"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// SnapshotKey returns the key of the site's sealed snapshots. A worker cannot read it and returns it still sealed. An
// admin's client can unseal it, even if the only master is lost.
func (c *Commands) SnapshotKey(ctx context.Context, _ api.Empty) (api.SnapshotKey, error) {
	s, err := c.Watch.Snapshot()
	if err != nil {
		return api.SnapshotKey{}, err
	}
	key, err := c.Secrets.Open(s.View, roles.SecretSnapshotKey)
	if err != nil {
		return api.SnapshotKey{}, err
	}
	if key != "" {
		c.markSnapshotKeySaved(ctx, s)
		return api.SnapshotKey{Key: key}, nil
	}
	resp := api.SnapshotKey{}
	for _, sealed := range roles.All[roles.Sealed](s.View, roles.SecretKey(roles.SecretSnapshotKey)) {
		resp.Sealed = append(resp.Sealed, sealed)
	}
	if len(resp.Sealed) == 0 {
		return resp, fmt.Errorf("%w: this site has no encrypted snapshots; only single-master sites create them", api.ErrRefused)
	}
	return resp, nil
}

// markSnapshotKeySaved clears the condition SnapshotKeyUnsaved, unless the key has been replaced since s.
func (c *Commands) markSnapshotKeySaved(ctx context.Context, s *site.Snapshot) {
	record, _, _ := roles.Read[roles.SnapshotKey](s.View, roles.KeySnapshotKey) // the secrets controller reports errors
	if record.Value.Unsaved && c.Ledger.Status().HasQuorum {
		record.Value.Unsaved = false
		_ = commit(ctx, c, roles.KeySnapshotKey, record) // on failure, the condition remains
	}
}

// heldBackup is a backup of the master's datastore that this worker stores.
type heldBackup struct {
	site     *site.Snapshot
	snapshot snapshot.Snapshot
}

// findHeldBackup returns the requested snapshot if this node is a worker that stores it, and nil otherwise.
func (c *Commands) findHeldBackup(req api.RestoreRequest) (*heldBackup, error) {
	s, err := c.Watch.Snapshot()
	if err != nil {
		return nil, err
	}
	if req.Cancel || !s.IsFounded() || s.IsMaster() {
		return nil, nil
	}
	snap, err := snapshotStore.Find(req.Snapshot)
	if err != nil || !snap.Sealed {
		return nil, nil // the caller then reports that a master is required
	}
	return &heldBackup{s, snap}, nil
}

// restoreFromBackup makes this worker the master after the only master was lost. The caller must then confirm the
// recovery for the other nodes.
func (c *Commands) restoreFromBackup(ctx context.Context, backup *heldBackup, req api.RestoreRequest) (api.Restore, error) {
	fail := func(err error) (api.Restore, error) {
		return api.Restore{}, fmt.Errorf("restore %s: %w", req.Snapshot, err)
	}
	// A remote user must not choose the copy of the ledger, because the newer one may record that user's removal.
	if req.LoseNewer && api.CallerOf(ctx).Key != "" {
		return fail(fmt.Errorf("%w: --lose-newer requires root. Run this command on %s",
			api.ErrRefused, c.NodeName(backup.site.Self)))
	}
	if err := c.checkRestore(backup.site, backup.snapshot); err != nil {
		return fail(fmt.Errorf("%w: %w", api.ErrRefused, err))
	}
	found := &recovery.Backup{Snapshot: backup.snapshot.Name, Kind: backup.snapshot.Kind, CAHash: backup.snapshot.Cluster, Now: time.Now()}
	plan, err := c.Recoverer.RecoverFrom(ctx, api.RecoveryRequest{LoseNewer: req.LoseNewer}, found)
	if err == nil && len(plan.Blockers) > 0 {
		err = fmt.Errorf("%w: %s", api.ErrRefused, strings.Join(plan.Blockers.Strings(), " "))
	}
	if err != nil {
		return fail(err)
	}
	resp := api.Restore{
		Snapshot: backup.snapshot.Name, Node: c.NodeName(backup.site.Self), Effects: backupRestoreEffects(backup, plan, c.NodeName),
	}
	if !req.Confirm || req.Key == "" {
		resp.Locked = req.Confirm
		return resp, nil
	}
	opened, err := snapshotStore.Unseal(backup.snapshot.Name, req.Key)
	if errors.Is(err, archive.ErrWrongKey) {
		err = fmt.Errorf("%w: %w", api.ErrRefused, err)
	}
	if err != nil {
		return fail(err)
	}
	if found.ServerToken, err = snapshotStore.ServerToken(opened); err != nil {
		return fail(err)
	}
	found.Snapshot, found.Kind, found.CAHash = opened.Name, opened.Kind, opened.Cluster
	found.Key = req.Key
	request := api.RecoveryRequest{Confirm: true, LoseNewer: req.LoseNewer}
	if plan, err = c.Recoverer.RecoverFrom(ctx, request, found); err == nil && !plan.Done {
		err = fmt.Errorf("%w: %s", api.ErrRefused, strings.Join(plan.Blockers.Strings(), " "))
	}
	if err != nil {
		return fail(err)
	}
	c.Event("restore", "promoting this node to master and restoring snapshot "+opened.Name, requestedBy(ctx))
	resp.Snapshot, resp.Step = opened.Name, roles.RestoreStarted
	resp.NodeID, resp.Statement = plan.NodeID, plan.Statement
	return resp, nil
}

// backupRestoreEffects describes the consequences of a restore from a backup.
func backupRestoreEffects(backup *heldBackup, plan api.RecoveryPlan, name func(roles.NodeID) string) []string {
	all := []string{fmt.Sprintf("This node replaces %s as the master. Never boot the old master from its old disk "+
		"on a network where it cannot reach this node.",
		roles.JoinNames(plan.LostMasters))}
	all = append(all, fmt.Sprintf("All changes in Kubernetes since %s are lost, as is pod data on the lost disk.",
		backup.snapshot.Taken.Local().Format(time.DateTime)))
	all = append(all, "The other nodes follow once an admin's key or an SSH key of the cloud-config has confirmed "+
		"the restore. Without such a key, root must confirm it on each of them.")
	for _, id := range backup.site.State.Masters() {
		// This comes from the master's own facts, so a worker with an older backup cannot hide it.
		if f, ok := backup.site.Facts(id); ok && f.Kubernetes.Backup.CreatedAt.After(backup.snapshot.Taken) {
			all = append(all, fmt.Sprintf("A newer backup from %s is stored on %s. Run this command there instead.",
				f.Kubernetes.Backup.CreatedAt.Local().Format(time.DateTime), name(f.Kubernetes.Backup.Node)))
		}
	}
	return all
}
