package kubernetes

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// fakeNodeDeleter records the deleted Nodes and node passwords, and the ID with which all volumes are lost.
type fakeNodeDeleter struct {
	deleted, passwords []string
	lostWith           string
}

func (c *fakeNodeDeleter) NodeNames(context.Context) ([]string, error) {
	return []string{"box", "former"}, nil
}

func (c *fakeNodeDeleter) MarkAllVolumesLost(_ context.Context, id string, _ func(context.Context) error) error {
	c.lostWith = id
	return nil
}

func (c *fakeNodeDeleter) DeleteNode(_ context.Context, name string, _ func(context.Context) error) error {
	c.deleted = append(c.deleted, name)
	return nil
}

func (c *fakeNodeDeleter) DeleteNodePassword(_ context.Context, name string) error {
	c.passwords = append(c.passwords, name)
	return nil
}

type passedImage struct{}

func (passedImage) HasPassed() bool { return true }

// newRestoreFixture returns a single master that can restore a snapshot.
func newRestoreFixture(t *testing.T) (*fixture, *Restore, *DataManager, *fakeNodeDeleter) {
	b, cluster := newFixture(t), &fakeNodeDeleter{}
	self := b.Self
	var decided decisions.Txn
	for key, record := range map[string]any{
		roles.NameKey(self):      roles.Name{Name: "box"},
		roles.RemovedKey("gone"): roles.Removed{Name: "thief"},
	} {
		decided = decided.Set(key, sitetest.Record(t, key, 0, record).Value)
	}
	_, err := b.Ledger.Propose(t.Context(), decided)
	require.NoError(t, err)
	env := controllertest.Env(b.Ledger)
	r := &Restore{
		Env: env, StateDir: t.TempDir(), Replica: b.Ledger, Distro: b.k3s, Cluster: cluster, Image: passedImage{},
	}
	d := &DataManager{Env: env, StateDir: r.StateDir, Distro: b.k3s, Replica: b.Ledger}
	return b, r, d, cluster
}

func TestRestore_RestoresSnapshotAfterK3sDowngrade(t *testing.T) {
	b, r, d, cluster := newRestoreFixture(t)
	run := func() condition.List {
		t.Helper()
		result, err := r.Reconcile(t.Context(), b.Snapshot())
		require.NoError(t, err)
		return result.Conditions
	}
	b.k3s.state = k3s.State{Datastore: k3s.DatastoreStatus{Downgraded: true, OnTrial: true, RollbackSnapshot: "20261221-130000"}}
	require.Empty(t, run())
	r.downgradedSince = time.Now().Add(-crashLoopTimeout)
	b.k3s.state.Running = true
	require.Empty(t, run(), "it may be about to serve")
	r.downgradedSince, b.k3s.state.Datastore.RewriteTime = time.Now().Add(-notServingTimeout), time.Hour
	require.Empty(t, run())
	require.Nil(t, b.Snapshot().State.Restore, "it may still be compacting a large datastore")
	b.k3s.state.Running = false
	require.Empty(t, run())
	last := b.Snapshot().State.Restore
	require.Equal(t, "20261221-130000", last.Snapshot)
	require.True(t, last.InProgress())

	next := func() action {
		marker, err := ReadDataMarker(d.markerPath())
		require.NoError(t, err)
		return dataState{self: last.Node, state: b.Snapshot().State, marker: marker}.restoreIfRequested()
	}
	require.NoError(t, d.apply(t.Context(), b.Snapshot(), next(), k3s.Spec{}))
	require.Equal(t, []string{last.Snapshot}, b.k3s.restored)
	require.Zero(t, next(), "once")

	require.Empty(t, run())
	require.Empty(t, cluster.deleted, "K3s does not serve yet")
	b.k3s.state = k3s.State{Running: true, Serving: true}
	require.Empty(t, run())
	require.Equal(t, []string{"thief"}, cluster.deleted, "who left since is in the snapshot")
	require.Equal(t, []string{"box"}, cluster.passwords)
	require.Equal(t, roles.RestoreServing, b.Snapshot().State.Restore.Step)
}

func TestRestore_AdoptsAnotherClusterOnceItServes(t *testing.T) {
	b, r, d, cluster := newRestoreFixture(t)
	r.Snapshots.Root = t.TempDir()
	dir := r.Snapshots.Root + snapshot.Dir + "/file"
	require.NoError(t, os.MkdirAll(dir, 0o700))
	require.NoError(t, os.WriteFile(dir+"/token", []byte("K10c0ffee::server:secret\n"), 0o600))
	restore := roles.Restore{N: 7, Node: b.Self, Snapshot: "file", Step: roles.RestoreStarted, CAHash: "c0ffee", FormerNodes: "old"}
	_, err := b.Ledger.Propose(t.Context(), decisions.Txn{}.Set(roles.KeyRestore, sitetest.Record(t, roles.KeyRestore, 0, restore).Value))
	require.NoError(t, err)
	restored := DataMarker{Epoch: 1, Server: true, Restored: 7}
	require.NoError(t, WriteDataMarker(d.markerPath(), restored))

	b.k3s.state.CAHash = "another"
	_, err = r.Reconcile(t.Context(), b.Snapshot())
	require.Error(t, err)
	require.True(t, b.Snapshot().State.Restore.IsCancellable())

	b.k3s.state.CAHash = "c0ffee"
	_, err = r.Reconcile(t.Context(), b.Snapshot())
	require.NoError(t, err)
	now := b.Snapshot()
	require.Equal(t, roles.Epoch{N: 2, Init: b.Self, CAHash: "c0ffee", Restore: 7}, *now.State.Epoch)
	token, err := (&member.Secrets{Identity: b.Identity}).Open(now.View, roles.SecretServerToken)
	require.NoError(t, err)
	require.Equal(t, "secret", token)
	require.Contains(t, cluster.deleted, "former")
	require.NotContains(t, cluster.deleted, "box")
	require.Equal(t, "old", cluster.lostWith)

	require.Zero(t, dataState{self: b.Self, state: now.State, marker: restored}.wipeIfSuperseded())
	other := dataState{self: b.Self, state: now.State, marker: DataMarker{Epoch: 1}}.wipeIfSuperseded()
	require.Equal(t, actionWipe, other.kind)
	require.True(t, other.rejoins, "the volumes of an adopted data disk stay")
}
