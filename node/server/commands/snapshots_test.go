package commands

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/upstream"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// fakeDistro is a serving K3s with a fixed version.
type fakeDistro struct{ k3s.Distro }

func (fakeDistro) State() k3s.State { return k3s.State{Version: "v1.36.3+k3s1", Serving: true} }

func TestCheckRestore_RefusesRestoreThatCannotWork(t *testing.T) {
	names := map[roles.NodeID]string{sitetest.A: "kiosk-1", sitetest.B: "kiosk-2"}
	c := &Commands{
		Agent: &controllertest.Agent{Names: func(id roles.NodeID) string { return names[id] }}, Distro: fakeDistro{},
	}
	snap := snapshot.Snapshot{Kind: snapshot.Etcd, Name: "20261221-031500", K3s: "v1.36.3+k3s1", Taken: time.Unix(1e9, 0)}
	now := &site.Snapshot{
		Self: sitetest.A, View: decisions.NewView(1),
		State: roles.State{
			Members: []roles.Member{{ID: sitetest.A}, {ID: sitetest.B}, {ID: "w"}},
			Roles: map[roles.NodeID]roles.Role{
				sitetest.A: roles.MasterInit, sitetest.B: roles.MasterHA, "w": roles.Worker,
			},
		},
	}
	require.NoError(t, c.checkRestore(now, snap))
	require.Contains(t, c.restoreEffects(now, snap)[2], "(kiosk-2)")
	require.Len(t, c.restoreEffects(now, snap), 4)

	newer := snap
	newer.K3s = "v1.37.0+k3s1"
	require.ErrorContains(t, c.checkRestore(now, newer), "may be unable to read it")
	damaged := snap
	damaged.Corrupt = true
	require.ErrorContains(t, c.checkRestore(now, damaged), "cannot start with it")
	now.State.Restore = &roles.Restore{N: 1, Node: sitetest.B, Snapshot: "other", Step: roles.RestoreStarted}
	require.ErrorContains(t, c.checkRestore(now, snap), "kiosk-2 is already being restored")
	worker := *now
	worker.Self = "w"
	require.NoError(t, c.checkRestore(&worker, snap), "a lost master can neither finish nor cancel its restore")
	now.State.Restore.Step = roles.RestoreDone
	now.State.Replacement = &roles.Replacement{Old: sitetest.A}
	require.ErrorContains(t, c.checkRestore(now, snap), "another master")
}

func TestTakeSnapshot_LimitsManualSnapshots(t *testing.T) {
	req := snapshot.Snapshot{Manual: true, Pinned: true}
	all := append(slices.Repeat([]snapshot.Snapshot{req}, maxManualSnapshots-1), snapshot.Snapshot{Reason: "before a restore", Pinned: true})
	require.NoError(t, checkManualSnapshotLimit(all))
	require.ErrorIs(t, checkManualSnapshotLimit(append(all, req)), api.ErrRefused)
}

// useSnapshotRoot gives the commands an empty machine with these files.
func useSnapshotRoot(t *testing.T, files map[string]string) {
	snapshotStore.Root = t.TempDir()
	t.Cleanup(func() { snapshotStore.Root = "" })
	for path, text := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(snapshotStore.Root+path), 0o700))
		require.NoError(t, os.WriteFile(snapshotStore.Root+path, []byte(text), 0o600))
	}
}

func TestSnapshots_IncludesThoseOfK3s(t *testing.T) {
	const name = "etcd-snapshot-m1-1766286000"
	const path = upstream.DatabaseDir + "/snapshots/" + name
	useSnapshotRoot(t, map[string]string{
		path:                                "data",
		snapshot.Dir + "/old/snapshot.json": `{"taken": "2020-01-01T00:00:00Z"}`,
	})
	s := controllertest.NewLANSite(t)
	c := &Commands{
		Agent: &controllertest.Agent{Names: func(roles.NodeID) string { return "m1" }},
		Watch: siteFunc(func() (*site.Snapshot, error) { return s.SnapshotOf("m1"), nil }),
	}
	all, err := c.Snapshots(t.Context(), nil)
	require.NoError(t, err)
	require.Len(t, all, 2)
	require.Equal(t, []string{name, "m1", path}, []string{all[0].Name, all[0].Node, all[0].Path})
	require.Equal(t, all[0].Path, k3sSnapshotPath(name))
	_, err = c.RemoveSnapshot(t.Context(), name)
	require.ErrorIs(t, err, api.ErrRefused)
}
