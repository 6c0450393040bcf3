package commands

import (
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
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/release"
	"github.com/muster-edge/muster/node/k3s/snapshot"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// store has the snapshots of this machine.
var store snapshot.Store

// Distro is the K3s of this machine.
type Distro interface {
	State() k3s.State
	Copy(ctx context.Context, one snapshot.Snapshot) (snapshot.Snapshot, error)
}

// Snapshots returns those on this machine.
func (o *Commands) Snapshots(context.Context, api.None) ([]api.Snapshot, error) {
	all, err := store.List()
	said := []api.Snapshot{}
	for _, one := range all {
		said = append(said, o.saySnapshot(one))
	}
	return said, err
}

func (o *Commands) saySnapshot(one snapshot.Snapshot) api.Snapshot {
	return api.Snapshot{
		Name: one.Name, Taken: one.Taken, K3s: one.K3s, Reason: one.Reason, Keep: one.Keep, Sealed: one.Sealed,
		Datastore: string(one.Kind), Size: one.Size, Path: filepath.Join(snapshot.Dir, one.Name),
	}
}

// RemoveSnapshot deletes one.
func (o *Commands) RemoveSnapshot(_ context.Context, name string) (api.None, error) {
	if s, err := o.Now(); err == nil && s.State.Restore.UnderWay() && s.State.Restore.Snapshot == name {
		return nil, fmt.Errorf("%w: the cluster goes back to snapshot %s just now", api.ErrRefused, name)
	}
	return nil, misnamed(store.Remove(name))
}

func misnamed(err error) error {
	if errors.Is(err, snapshot.ErrNone) {
		return api.Misused(fmt.Errorf("%w; `muster cluster snapshot list` shows those of this machine", err))
	}
	return err
}

// TakeSnapshot makes one. K3s goes on meanwhile.
func (o *Commands) TakeSnapshot(ctx context.Context, _ api.None) (api.Snapshot, error) {
	if _, err := o.datastore("take a snapshot"); err != nil {
		return api.Snapshot{}, err
	}
	all, err := store.List()
	if err != nil {
		return api.Snapshot{}, err
	}
	if err := roomForAsked(all); err != nil {
		return api.Snapshot{}, err
	}
	now := o.Distro.State()
	asked := snapshot.Snapshot{Cluster: now.CAHash, K3s: now.Version, Reason: askedHere, Keep: true}
	one, err := store.Save(ctx, asked, func(w io.Writer) error { return o.Cluster.SaveEtcd(ctx, w) })
	// A K3s that does not run gives nothing, nor does an etcd that has lost its majority. Then nothing is lost when K3s
	// stops; its controller starts it again.
	if err != nil && !now.Serving && !o.Distro.State().Serving && !errors.Is(err, syscall.ENOSPC) {
		one, err = o.Distro.Copy(ctx, asked)
	}
	if err != nil {
		return api.Snapshot{}, err
	}
	o.Event("restore", "took the snapshot "+one.Name, "asked here")
	return o.saySnapshot(one), nil
}

// maxAsked is how many snapshots people may ask for and leave. They are an operator's to take: whoever has the key would
// else fill the disks of all masters, on which etcd, Kubernetes and the audit log write.
const maxAsked = 10

const askedHere = "asked here"

func roomForAsked(all []snapshot.Snapshot) error {
	asked := 0
	for _, one := range all {
		if one.Keep && one.Reason == askedHere {
			asked++
		}
	}
	if asked >= maxAsked {
		return fmt.Errorf("%w: this machine has %d snapshots that somebody asked for: copy what you need, and remove them "+
			"(`muster cluster snapshot rm NAME`)", api.ErrRefused, asked)
	}
	return nil
}

// datastore returns the site if this is a master with a datastore of its own.
func (o *Commands) datastore(what string) (*site.Snapshot, error) {
	s, err := o.master(what)
	switch {
	case err != nil:
		return nil, err
	case s.State.Policy.ExternalDB != "":
		return nil, fmt.Errorf("%w: %s: the cluster keeps its data in a datastore of yours (%s): do it there",
			api.ErrRefused, what, s.State.Policy.ExternalDB)
	case s.State.CAHash() == "":
		return nil, fmt.Errorf("%w: %s: this site has no Kubernetes cluster, or not yet", api.ErrRefused, what)
	}
	return s, nil
}

// RestoreSnapshot says what it comes to if the cluster goes back to a snapshot, and decides it when it is asked to.
func (o *Commands) RestoreSnapshot(ctx context.Context, asked api.RestoreRequest) (api.Restore, error) {
	lost, err := o.keptOfLost(asked)
	if err != nil {
		return api.Restore{}, err
	}
	if lost != nil {
		return o.restoreLost(ctx, lost, asked)
	}
	s, err := o.datastore("restore a snapshot")
	if err != nil {
		return api.Restore{}, err
	}
	record, _, err := roles.Read[roles.Restore](s.View, roles.KeyRestore)
	if err != nil {
		return api.Restore{}, err
	}
	if asked.Cancel {
		if record.Value.Step != roles.RestoreBegun && record.Value.Step != roles.RestoreServes {
			return api.Restore{}, api.Misused(errors.New("no restore is under way that could be called off"))
		}
		record.Value.Step = roles.RestoreDropped
		return o.decideRestore(ctx, record)
	}
	one, err := o.findSnapshot(asked)
	if err != nil {
		return api.Restore{}, err
	}
	if err := o.mayRestore(s, one); err != nil {
		return api.Restore{}, fmt.Errorf("%w: restore %s: %w", api.ErrRefused, asked.Snapshot, err)
	}
	if err := store.Room(); err != nil { // all masters would stop before this one says so
		return api.Restore{}, fmt.Errorf("restore %s: keep what is there now: %w", asked.Snapshot, err)
	}
	if !asked.Yes {
		return api.Restore{Snapshot: one.Name, On: o.name(s.Self), Effects: o.restoreEffects(s, one)}, nil
	}
	switch {
	case filepath.IsAbs(one.Name):
		one, err = store.Import(one.Name, one)
	case one.Sealed:
		key := asked.Key
		if key == "" {
			key, err = o.Secrets.Open(s.View, roles.SecretSnapshotKey)
		}
		if err == nil {
			one, err = store.Unseal(one.Name, key)
		}
	}
	if err != nil {
		return api.Restore{}, err
	}
	record.Value = record.Value.Next(s.Self, one.Name, "asked there", time.Now())
	return o.decideRestore(ctx, record)
}

// findSnapshot returns the snapshot that is meant. A file goes by its path until it is taken over.
func (o *Commands) findSnapshot(asked api.RestoreRequest) (snapshot.Snapshot, error) {
	path := asked.Snapshot
	if !filepath.IsAbs(path) {
		one, err := store.Find(path)
		return one, misnamed(err)
	}
	info, err := os.Stat(path)
	if err != nil {
		return snapshot.Snapshot{}, api.Misused(err)
	}
	return snapshot.Snapshot{
		Name: path, Taken: info.ModTime(), Reason: "taken over from " + path, Kind: snapshot.Etcd, Keep: true,
	}, snapshot.Verify(path)
}

func (o *Commands) mayRestore(s *site.Snapshot, one snapshot.Snapshot) error {
	now := o.Distro.State().Version
	kind, err := store.Kind()
	switch r := s.State.Replacement; {
	case err == nil && kind != one.Kind:
		return fmt.Errorf("it is of %s, and this cluster keeps its data in %s", one.Kind, kind)
	case one.Damaged:
		return errors.New("K3s cannot start with it: the datastore was damaged when it was taken")
	case one.Cluster != "" && one.Cluster != s.State.CAHash():
		return errors.New("it is of another cluster, whose keys are gone")
	case s.State.Restore.UnderWay() && s.State.Roles[s.Self].IsMaster(): // else the master is lost that was to end it
		return fmt.Errorf("the cluster goes back to the snapshot %s of %s already; `muster cluster restore --cancel` calls that off",
			s.State.Restore.Snapshot, o.name(s.State.Restore.On))
	case r != nil && r.Old == s.Self:
		return errors.New("this master leaves its place: do it on another one")
	case release.Older(now, one.K3s):
		return fmt.Errorf("K3s %s wrote it, and this machine runs %s, which may not read it", one.K3s, now)
	}
	return nil
}

// restoreEffects say what a restore comes to.
func (o *Commands) restoreEffects(s *site.Snapshot, one snapshot.Snapshot) []string {
	all := []string{
		fmt.Sprintf("What was made or changed in Kubernetes since %s is gone. What is there now is kept as a snapshot on this machine.",
			one.Taken.Local().Format(time.DateTime)),
		"The Kubernetes API is away for some minutes. Pods that the snapshot knows run on.",
	}
	others := slices.DeleteFunc(s.State.Holders(), func(id roles.NodeID) bool { return id == s.Self })
	if len(others) > 0 {
		all = append(all, fmt.Sprintf("The other masters (%s) stop their Kubernetes, and join anew once the snapshot serves. Their local volumes stay.",
			roles.Enumerate(roles.Names(others, o.name))))
	}
	if len(others)+1 < len(s.State.Roles) {
		all = append(all, "K3s starts again on the workers.")
	}
	return all
}

func (o *Commands) decideRestore(ctx context.Context, record roles.Record[roles.Restore]) (api.Restore, error) {
	if err := commit(ctx, o, roles.KeyRestore, record); err != nil {
		return api.Restore{}, fmt.Errorf("restore a snapshot: %w", err)
	}
	what := "the cluster goes back to the snapshot " + record.Value.Snapshot
	if record.Value.Step == roles.RestoreDropped {
		what = "the restore was called off"
	}
	o.Event("restore", what, "asked here")
	return o.sayRestore(record.Value), nil
}

func (o *Commands) sayRestore(r roles.Restore) api.Restore {
	return api.Restore{Snapshot: r.Snapshot, On: o.name(r.On), Effects: []string{}, Step: r.Step}
}

// Restoring returns how far the last restore has come.
func (o *Commands) Restoring(context.Context, api.None) (api.Restore, error) {
	s, err := o.Now()
	if err != nil || s.State.Restore == nil {
		return api.Restore{Effects: []string{}}, err
	}
	return o.sayRestore(*s.State.Restore), nil
}
