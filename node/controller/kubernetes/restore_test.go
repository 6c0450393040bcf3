package kubernetes

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// madeUpCluster notes who it is to forget.
type madeUpCluster struct{ forgot, passwords []string }

func (c *madeUpCluster) Forget(_ context.Context, name string, _ func(context.Context) error) error {
	c.forgot = append(c.forgot, name)
	return nil
}

func (c *madeUpCluster) ForgetPassword(_ context.Context, name string) error {
	c.passwords = append(c.passwords, name)
	return nil
}

// restored is a box whose cluster can go back to a snapshot.
func restored(t *testing.T) (*box, *Restore, *Data, *madeUpCluster) {
	b, cluster := newBox(t), &madeUpCluster{}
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
	r := &Restore{
		StateDir: t.TempDir(), Ledger: b.Ledger, Distro: b.k3s, Cluster: cluster, Event: b.own.Event,
		Proved: b.turns.Proved, Log: slog.New(slog.DiscardHandler),
	}
	d := &Data{StateDir: r.StateDir, Distro: b.k3s, Ledger: b.Ledger, Event: b.own.Event, Log: r.Log}
	return b, r, d, cluster
}

func TestS25TheOnlyMasterGoesBackToWhatItsK3sReads(t *testing.T) {
	b, r, d, cluster := restored(t)
	run := func() []string {
		t.Helper()
		waits, err := r.Run(t.Context(), b.Now())
		require.NoError(t, err)
		return waits
	}
	b.k3s.state = k3s.State{Datastore: k3s.Datastore{Older: true, Trial: true, Former: "20261221-130000"}}
	require.Empty(t, run())
	r.older = time.Now().Add(-refusedTime)
	b.k3s.state.Running = true
	require.Empty(t, run(), "it may be about to serve")
	r.older, b.k3s.state.Datastore.RewriteTime = time.Now().Add(-silentTime), time.Hour
	require.Empty(t, run())
	require.Nil(t, b.Now().State.Restore, "it may still be compacting a large datastore")
	b.k3s.state.Running = false
	require.Empty(t, run())
	last := b.Now().State.Restore
	require.Equal(t, "20261221-130000", last.Snapshot)
	require.True(t, last.InProgress())

	next := func() fate {
		noted, err := ReadNote(d.note())
		require.NoError(t, err)
		return circumstances{self: last.Node, state: b.Now().State, noted: noted}.restored()
	}
	require.NoError(t, d.carryOut(t.Context(), b.Now(), next(), k3s.Spec{}))
	require.Equal(t, []string{last.Snapshot}, b.k3s.restored)
	require.Zero(t, next(), "once")

	require.Empty(t, run())
	require.Empty(t, cluster.forgot, "K3s does not serve yet")
	b.k3s.state = k3s.State{Running: true, Serving: true}
	require.Empty(t, run())
	require.Equal(t, []string{"thief"}, cluster.forgot, "who left since is in the snapshot (history S37)")
	require.Equal(t, []string{"box"}, cluster.passwords)
	require.Equal(t, roles.RestoreServing, b.Now().State.Restore.Step)
}
