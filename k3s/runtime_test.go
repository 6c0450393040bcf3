package k3s

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"

	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/k3s/upstream"
)

const (
	testLayer     = "k8s.io/2/sha256:ab"
	testLayerFile = upstream.SnapshotsDir + "/1/fs/pause"
)

// writeBolt replaces a database with one that has a single value, in buckets below "v1".
func (m *machine) writeBolt(file, key, value string, buckets ...string) {
	m.write(file, "")
	db, err := bbolt.Open(m.root+file, 0o600, &bbolt.Options{NoSync: true})
	require.NoError(m.t, err)
	defer db.Close()
	require.NoError(m.t, db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucket([]byte("v1"))
		require.NoError(m.t, err)
		for _, name := range buckets {
			b, err = b.CreateBucket([]byte(name))
			require.NoError(m.t, err)
		}
		return b.Put([]byte(key), []byte(value))
	}))
}

func newRuntime(t *testing.T) (*machine, *Driver) {
	m := newMachine(t)
	m.writeBolt(upstream.ContainerdMetadata, "name", testLayer, "k8s.io", "snapshots", "overlayfs", "sha256:ab")
	m.writeBolt(upstream.SnapshotMetadata, "id", "\x01", "snapshots", testLayer)
	m.write(testLayerFile, "a program")
	return m, &Driver{opts: Options{Root: m.root, Repairs: repair.Journal{Dir: t.TempDir()}}}
}

func TestRepairRuntime_DiscardsDamagedContainerd(t *testing.T) {
	for name, damage := range map[string]func(*machine){
		"empty":     func(m *machine) { m.write(upstream.ContainerdMetadata, "") },
		"truncated": func(m *machine) { require.NoError(m.t, os.Truncate(m.root+upstream.ContainerdMetadata, 12<<10)) },
		"missing":   func(m *machine) { require.NoError(m.t, os.Remove(m.root+upstream.SnapshotMetadata)) },
		"reverted":  func(m *machine) { m.writeBolt(upstream.SnapshotMetadata, "id", "\x01", "snapshots", "older") },
	} {
		t.Run(name, func(t *testing.T) {
			m, d := newRuntime(t)
			d.repairRuntime(t.Context())
			require.FileExists(t, m.root+testLayerFile)
			damage(m)
			d.repairRuntime(t.Context())
			require.NoError(t, d.runtime.err)
			require.NoDirExists(t, m.root+upstream.ContainerdDir)
			kept := m.root + upstream.ContainerdDir + repair.Suffix
			require.FileExists(t, kept+"/io.containerd.metadata.v1.bolt/meta.db")
			require.NoDirExists(t, kept+"/io.containerd.snapshotter.v1.overlayfs/snapshots")
			require.Len(t, d.opts.Repairs.Recent(), 1)
		})
	}
}

func TestRepairRuntime_DiscardsCheckpointUpToTheLimit(t *testing.T) {
	const damaged, intact = "/var/lib/kubelet/cpu_manager_state", "/var/lib/kubelet/memory_manager_state"
	m, d := newRuntime(t)
	m.write(intact, "{}")
	for range repair.Limit {
		m.write(damaged, "")
		d.repairRuntime(t.Context())
		require.NoFileExists(t, m.root+damaged)
	}
	m.write(damaged, "")
	d.repairRuntime(t.Context())
	require.ErrorIs(t, d.runtime.err, repair.ErrLimit)
	require.FileExists(t, m.root+intact)
}
