package k3s

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/upstream"
)

// setVersion replaces the machine's K3s with one of this version.
func (m *machine) setVersion(version string) {
	m.t.Helper()
	script := "if [ \"$1\" = --version ]; then echo 'k3s version " + version + " (abc)'; exit; fi\n" +
		"echo \"$@\" >>" + filepath.Join(m.bin, "said") + "\n" +
		"case \"$*\" in *--cluster-reset*) mkdir -p " + m.path(upstream.EtcdDir) + "-old-17; " +
		"echo 'level=info msg=\"Managed etcd cluster membership has been reset\"'; exit;; esac\nexec sleep 1000\n"
	m.installScript(script)
}

func (m *machine) snapshots() []string {
	m.t.Helper()
	all, err := snapshot.Store{Root: m.root}.List()
	require.NoError(m.t, err)
	var reasons []string
	for _, snap := range slices.Backward(all) {
		reasons = append(reasons, strings.TrimSpace(snap.K3s+" "+snap.Reason))
	}
	return reasons
}

func TestDriver_TakesSnapshotBeforeK3sUpgrade(t *testing.T) {
	m := newMachine(t)
	alone := m.lastServer()
	m.write(upstream.EtcdDir+"/member/snap/db", strings.Repeat("x", 4096))
	boot := func(version string) State {
		m.setVersion(version)
		d := m.driver()
		require.NoError(t, d.Apply(t.Context(), alone))
		defer func() { require.NoError(t, d.Stop(t.Context())) }()
		return d.State()
	}
	boot("v1.36.3+k3s1")
	require.Equal(t, []string{"before K3s v1.36.3+k3s1"}, m.snapshots(), "nobody knows who wrote it")
	boot("v1.36.3+k3s1")
	require.Len(t, m.snapshots(), 1)

	for range 2 { // the second boot of the image must not snapshot migrated data
		state := boot("v1.37.0+k3s1")
		require.Equal(t, []string{"before K3s v1.36.3+k3s1", "v1.36.3+k3s1 before K3s v1.37.0+k3s1"}, m.snapshots())
		require.NotEmpty(t, state.Datastore.RollbackSnapshot)
		require.False(t, state.Datastore.Downgraded)
	}
	state := boot("v1.36.3+k3s1")
	require.Len(t, m.snapshots(), 2)
	require.True(t, state.Datastore.Downgraded, "it may not read what the newer one left")
	snap, err := snapshot.Store{Root: m.root}.Find(state.Datastore.RollbackSnapshot)
	require.NoError(t, err)
	require.Equal(t, "v1.36.3+k3s1", snap.K3s)

	d := m.driver()
	for range 2 { // repeated, as after a power cut
		require.NoError(t, d.rollback.writeMeta(datastoreMeta{K3s: "v1.37.0+k3s1", RollbackSnapshot: snap.Name, Restoring: "another"}))
		require.NoError(t, d.Restore(t.Context(), alone, snap.Name))
	}
	require.NoError(t, d.Restore(t.Context(), alone, snap.Name))
	output, err := os.ReadFile(filepath.Join(m.bin, "said"))
	require.NoError(t, err)
	file, err := snapshot.Store{Root: m.root}.EtcdFile(snap)
	require.NoError(t, err)
	require.Contains(t, string(output), "server --cluster-reset --cluster-reset-restore-path="+file)
	require.NoDirExists(t, m.path(upstream.EtcdDir)+"-old-17", "it is in a snapshot")
	w, err := d.rollback.readMeta()
	require.NoError(t, err)
	require.Equal(t, datastoreMeta{K3s: "v1.36.3+k3s1"}, w)
	require.ErrorIs(t, d.Restore(t.Context(), alone, "20200101-000000"), snapshot.ErrNotFound)
}

func TestDriver_RefusesK3sUpgradeWithoutSnapshot(t *testing.T) {
	m := newMachine(t)
	alone := m.lastServer()
	m.write(upstream.EtcdDir+"/member/snap/db", strings.Repeat("x", 4096))
	m.write(snapshot.Dir, "in the way")
	m.setVersion("v1.37.0+k3s1")
	m.write(metaFile, `{"k3s":"v1.36.3+k3s1"}`)
	require.ErrorIs(t, m.driver().Apply(t.Context(), alone), ErrNoRollbackSnapshot)
}

func TestDriver_RestoreWipesOnlyAnotherClustersCredentials(t *testing.T) {
	m := newMachine(t)
	m.setVersion("v1.36.3+k3s1")
	volume := upstream.StorageDir + "/pvc-1_shop_db/data"
	for _, path := range []string{upstream.EncryptionConfig, upstream.NodePassword, volume} {
		m.write(path, "text")
	}
	spec := m.lastServer()
	m.write(upstream.EtcdDir+"/member/snap/db", strings.Repeat("x", 4096))
	d, store := m.driver(), snapshot.Store{Root: m.root}
	own, err := d.TakeSnapshot(t.Context(), snapshot.Snapshot{Pinned: true})
	require.NoError(t, err)
	require.NotEmpty(t, own.Cluster)
	other, err := store.SaveOffline(snapshot.Snapshot{Cluster: "c0ffee", Pinned: true})
	require.NoError(t, err)

	require.NoError(t, d.Restore(t.Context(), spec, own.Name))
	require.FileExists(t, m.path(upstream.EncryptionConfig))
	for range 2 { // repeated, as after a power cut
		require.NoError(t, d.Restore(t.Context(), spec, other.Name))
	}
	for _, path := range []string{upstream.ServerCA, upstream.EncryptionConfig, upstream.NodePassword} {
		require.NoFileExists(t, m.path(path))
	}
	require.FileExists(t, m.path(volume))
	require.Len(t, m.snapshots(), 4, "each restore has saved the datastore that it replaced")
}
