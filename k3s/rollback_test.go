package k3s

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/upstream"
)

func TestRollbackStore_TracksSnapshotOfPreviousVersion(t *testing.T) {
	k := rollbackStore{snapshot.Store{Root: t.TempDir()}, slog.New(slog.DiscardHandler)}
	data := k.snapshots.Root + upstream.EtcdDir + "/member/snap/db"
	require.NoError(t, os.MkdirAll(filepath.Dir(data), 0o700))
	require.NoError(t, os.WriteFile(data, []byte(strings.Repeat("x", 4096)), 0o600))
	require.NoError(t, k.writeMeta(datastoreMeta{K3s: "v1.36.3+k3s1"}))
	start := func(version string, runs, serving bool) DatastoreStatus {
		units, systemd := newSystemd(t)
		if runs {
			systemd.unit["MainPID"] = "7"
		}
		known, err := k.snapshotBeforeUpgrade(t.Context(), units, version, serving)
		require.NoError(t, err)
		return known
	}
	require.Empty(t, start("v1.37.0+k3s1", true, true), "its program was replaced while it ran: nothing has changed yet")
	newer := start("v1.37.0+k3s1", false, false)
	require.True(t, newer.OnTrial)
	former, err := k.snapshots.Find(newer.RollbackSnapshot)
	require.NoError(t, err)
	require.Equal(t, "v1.36.3+k3s1", former.K3s)
	require.Equal(t, newer, start("v1.37.0+k3s1", false, false), "the second try finds changed data")

	require.Equal(t, DatastoreStatus{RollbackSnapshot: former.Name, Downgraded: true, OnTrial: true}, start("v1.36.3+k3s1", false, false))
	require.NoError(t, k.commit())
	require.Equal(t, DatastoreStatus{RollbackSnapshot: former.Name}, start("v1.37.0+k3s1", false, false))
	require.Empty(t, start("v1.36.3+k3s1", true, true), "it reads what the newer one left")
}
