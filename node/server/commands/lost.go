package commands

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/recovery"
	"github.com/muster-edge/muster/node/k3s/snapshot"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// SnapshotKey returns what opens the sealed snapshots of this site. A worker cannot read it, and hands it over as it is:
// an admin's laptop can, also when the only master is lost.
func (o *Commands) SnapshotKey(context.Context, api.None) (api.SnapshotKey, error) {
	s, err := o.Now()
	if err != nil {
		return api.SnapshotKey{}, err
	}
	key, err := o.Secrets.Open(s.View, roles.SecretSnapshotKey)
	if err != nil || key != "" {
		return api.SnapshotKey{Key: key}, err
	}
	said := api.SnapshotKey{}
	for _, sealed := range roles.All[roles.Sealed](s.View, roles.SecretKey(roles.SecretSnapshotKey)) {
		said.Sealed = append(said.Sealed, sealed)
	}
	if len(said.Sealed) == 0 {
		return said, fmt.Errorf("%w: this site has no sealed snapshots: only those with one master do", api.ErrRefused)
	}
	return said, nil
}

// lost is a snapshot of the site's master that a worker keeps.
type lost struct {
	site *site.Snapshot
	one  snapshot.Snapshot
}

// keptOfLost returns the snapshot that is meant if this is a worker that keeps it, and nil otherwise.
func (o *Commands) keptOfLost(asked api.RestoreRequest) (*lost, error) {
	s, err := o.Now()
	if err != nil || asked.Cancel || !s.Founded() || s.State.Roles[s.Self].IsMaster() {
		return nil, err
	}
	one, err := store.Find(asked.Snapshot)
	if err != nil || !one.Sealed {
		return nil, nil // a master is asked for that, which others say
	}
	return &lost{s, one}, nil
}

// restoreLost makes this worker the master of the cluster whose only master is lost. It takes root on the machine, as
// every recovery does: nobody can be taken out while nothing can be decided.
func (o *Commands) restoreLost(ctx context.Context, l *lost, asked api.RestoreRequest) (api.Restore, error) {
	fail := func(err error) (api.Restore, error) {
		return api.Restore{}, fmt.Errorf("restore %s: %w", asked.Snapshot, err)
	}
	if api.CallerOf(ctx).Key != "" {
		return fail(fmt.Errorf("%w: the master is lost: run this as root on %s", api.ErrRefused, o.name(l.site.Self)))
	}
	if err := o.mayRestore(l.site, l.one); err != nil {
		return fail(fmt.Errorf("%w: %w", api.ErrRefused, err))
	}
	found := &recovery.Found{Snapshot: l.one.Name, Kind: l.one.Kind, CAHash: l.one.Cluster, Now: time.Now()}
	plan, err := o.Recover(ctx, api.RecoveryRequest{LoseNewer: asked.LoseNewer}, found)
	if err == nil && len(plan.Refused) > 0 {
		err = fmt.Errorf("%w: %s", api.ErrRefused, strings.Join(plan.Refused, "; "))
	}
	if err != nil {
		return fail(err)
	}
	said := api.Restore{Snapshot: l.one.Name, On: o.name(l.site.Self), Effects: lostEffects(l, plan, o.name)}
	if !asked.Yes || asked.Key == "" {
		said.Locked = asked.Yes
		return said, nil
	}
	opened, err := store.Unseal(l.one.Name, asked.Key)
	if errors.Is(err, snapshot.ErrKey) {
		err = fmt.Errorf("%w: %w", api.ErrRefused, err)
	}
	if err != nil {
		return fail(err)
	}
	if found.ServerToken, err = store.ServerToken(opened); err != nil {
		return fail(err)
	}
	found.Snapshot, found.Kind, found.CAHash = opened.Name, opened.Kind, opened.Cluster
	found.Key = strings.TrimSpace(asked.Key)
	if plan, err = o.Recover(ctx, api.RecoveryRequest{Yes: true, LoseNewer: asked.LoseNewer}, found); err == nil && !plan.Done {
		err = fmt.Errorf("%w: %s", api.ErrRefused, strings.Join(plan.Refused, "; "))
	}
	if err != nil {
		return fail(err)
	}
	o.Event("restore", "this machine becomes the master, and the cluster goes back to the snapshot "+opened.Name, "asked here")
	said.Snapshot, said.Step = opened.Name, roles.RestoreBegun
	return said, nil
}

// lostEffects say what it comes to.
func lostEffects(l *lost, plan api.RecoveryPlan, name func(roles.NodeID) string) []string {
	all := []string{fmt.Sprintf("This machine becomes the master in place of %s, which must never start again with its old disk where it cannot see this one.",
		roles.Enumerate(plan.Lost))}
	all = append(all, fmt.Sprintf("What was made or changed in Kubernetes since %s is gone, and so is what pods kept on the lost disk.",
		l.one.Taken.Local().Format(time.DateTime)))
	for _, id := range l.site.State.Holders() {
		// The master itself has said so, whatever the keeper of an older copy says.
		if f, heard := l.site.Facts(id); heard && f.Kubernetes.Copied.Taken.After(l.one.Taken) {
			all = append(all, fmt.Sprintf("There is a newer copy, of %s, on %s: run this there.",
				f.Kubernetes.Copied.Taken.Local().Format(time.DateTime), name(f.Kubernetes.Copied.On)))
		}
	}
	return all
}
