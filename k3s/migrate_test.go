package k3s

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/k3s/upstream"
)

// sqliteServer writes an SQLite datastore and returns the spec of its server.
func (m *machine) sqliteServer() Spec {
	m.writeClusterKeys()
	m.write(upstream.SQLite, "SQLite format 3\x00 and all pods")
	m.write(metaFile, `{"k3s":"v1.36.3+k3s1"}`)
	return with(joiningServer(), func(s *Spec) { s.ServerURL, s.CAHash = "", sha("ca") })
}

func (m *machine) writeClusterKeys() {
	for _, path := range upstream.ClusterKeys {
		m.write(path, "ca")
	}
}

func (m *machine) hasClusterInit() bool {
	text, err := os.ReadFile(m.path(configFile))
	require.NoError(m.t, err)
	return strings.Contains(string(text), "cluster-init: true")
}

// crash kills K3s, as a power cut would.
func (m *machine) crash(d *Driver, start fakeStart) {
	require.NoError(m.t, syscall.Kill(start.PID, syscall.SIGKILL))
	m.eventually(func() bool { on, err := d.units.isRunning(m.t.Context(), Server); return err == nil && !on }, "K3s is gone")
}

func TestMigration_NeverResumesFromPartialEtcd(t *testing.T) {
	m := newMachine(t)
	spec := m.sqliteServer()
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), spec))
	m.waitStarts(1)
	require.False(t, m.hasClusterInit())

	spec.MigrateToEtcd = true
	require.NoError(t, d.Apply(t.Context(), spec))
	conditiontest.Match(t, condition.TypeRestartPending.Pending("SQLite"), d.State().RestartReason)
	require.False(t, m.hasClusterInit(), "the node has no restart lease")
	spec.AllowRestart = true
	require.NoError(t, d.Apply(t.Context(), spec))
	require.True(t, m.hasClusterInit())
	require.Equal(t, []string{"v1.36.3+k3s1 before the migration from SQLite to etcd"}, m.snapshots())
	running := m.waitStarts(2)
	for range 2 {
		require.NoError(t, d.Apply(t.Context(), spec))
		require.True(t, m.hasClusterInit(), "K3s may not have read its configuration yet")
		require.Len(t, m.starts(), 2, "it is at work")
	}

	m.write(upstream.EtcdWAL+"/0.wal", "some pods")
	m.crash(d, running)
	_, err := m.systemctl(t.Context(), "start", "--no-block", "k3s.service")
	require.NoError(t, err)
	require.NoError(t, d.Close())
	d = m.driver()
	require.NoError(t, d.Apply(t.Context(), spec))
	running = m.waitStarts(3)
	require.NoFileExists(t, m.path(upstream.EtcdWAL+"/0.wal"), "K3s would go on with it")
	require.Len(t, m.snapshots(), 1)

	m.write(upstream.EtcdWAL+"/0.wal", "all pods")
	require.NoError(t, os.Rename(m.path(upstream.SQLite), m.path(upstream.SQLiteMigrated)))
	newFakeAPI(t).install(m, upstream.AdminKubeconfig)
	m.eventually(func() bool { return d.State().Serving }, "K3s to serve")
	for range 2 {
		require.NoError(t, d.Apply(t.Context(), spec))
		require.False(t, m.hasClusterInit())
		require.Len(t, m.starts(), 3)
	}
	m.crash(d, running)
	require.NoError(t, d.Apply(t.Context(), spec))
	m.waitStarts(4)
	requireFile(t, m.path(upstream.EtcdWAL+"/0.wal"), "all pods")
	require.NoError(t, d.Stop(t.Context()))
}

// writeEtcdKey gives the machine an etcd database with one key.
func (m *machine) writeEtcdKey(key string) {
	m.write(upstream.EtcdWAL+"/0.wal", "all pods")
	m.write(upstream.EtcdDir+"/member/snap/db", "")
	db, err := bbolt.Open(m.path(upstream.EtcdDir+"/member/snap/db"), 0o600, &bbolt.Options{NoSync: true})
	require.NoError(m.t, err)
	require.NoError(m.t, db.Update(func(tx *bbolt.Tx) error {
		revisions, err := tx.CreateBucket([]byte("key"))
		if err != nil {
			return err
		}
		return revisions.Put([]byte("1"), append([]byte{0x0a, byte(len(key))}, key...)) // an mvccpb.KeyValue
	}))
	require.NoError(m.t, db.Close())
}

func TestMigration_IsRepeatedUnlessEtcdHasTheBootstrapData(t *testing.T) {
	for key, repeated := range map[string]bool{"/registry/pods/default/a": true, "/bootstrap/0123456789ab": false} {
		t.Run(key, func(t *testing.T) {
			m := newMachine(t)
			spec := m.sqliteServer()
			spec.MigrateToEtcd = true
			d := m.driver()
			require.NoError(t, d.rollback.writeMeta(datastoreMeta{K3s: "v1.36.3+k3s1", MigrationAttempts: 1}))
			require.NoError(t, d.Apply(t.Context(), spec))
			running := m.waitStarts(1)
			m.writeEtcdKey(key)
			require.NoError(t, os.Rename(m.path(upstream.SQLite), m.path(upstream.SQLiteMigrated)))
			require.NoError(t, d.Apply(t.Context(), spec))

			m.crash(d, running)
			require.NoError(t, d.Apply(t.Context(), spec))
			m.waitStarts(2)
			require.Equal(t, repeated, exists(m.path(upstream.SQLite)))
			require.Equal(t, repeated, m.hasClusterInit())
			require.Equal(t, !repeated, exists(m.path(upstream.EtcdWAL)))
			require.NoError(t, d.Stop(t.Context()))
		})
	}
}

func TestMigration_WaitsUntilK3sHasRestoredTheClusterKeys(t *testing.T) {
	for _, tries := range []int{0, 1} {
		m := newMachine(t)
		spec := m.sqliteServer()
		spec.MigrateToEtcd, spec.AllowRestart = true, true
		m.write(upstream.ServerTLS+"client-ca.key", "")
		d := m.driver()
		require.NoError(t, d.rollback.writeMeta(datastoreMeta{K3s: "v1.36.3+k3s1", MigrationAttempts: tries}))
		for range 2 {
			require.NoError(t, d.Apply(t.Context(), spec))
			require.False(t, m.hasClusterInit(), "K3s would generate a new CA")
			m.waitStarts(1)
		}
		require.Len(t, m.starts(), 1)

		m.writeClusterKeys()
		require.NoError(t, d.Apply(t.Context(), spec))
		require.True(t, m.hasClusterInit())
		m.waitStarts(2)
	}
}

func TestMigration_WaitsUntilK3sHasRestoredTheEncryptionKey(t *testing.T) {
	m := newMachine(t)
	spec := m.sqliteServer()
	spec.MigrateToEtcd, spec.AllowRestart, spec.Args = true, true, []string{"--secrets-encryption"}
	m.write(upstream.EncryptionConfig, "")
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), spec))
	require.False(t, m.hasClusterInit(), "K3s would generate a new key")
	m.waitStarts(1)

	m.write(upstream.EncryptionConfig, "key")
	require.NoError(t, d.Apply(t.Context(), spec))
	require.True(t, m.hasClusterInit())
}

func TestMigration_FallsBackToSQLiteAfterMaxAttempts(t *testing.T) {
	m := newMachine(t)
	spec := m.sqliteServer()
	spec.MigrateToEtcd = true
	d := m.driver()
	require.NoError(t, d.rollback.writeMeta(datastoreMeta{K3s: "v1.36.3+k3s1", MigrationAttempts: maxMigrationAttempts - 1}))
	require.NoError(t, d.Apply(t.Context(), spec))
	require.True(t, m.hasClusterInit())
	running := m.waitStarts(1)
	m.write(upstream.EtcdWAL+"/0.wal", "some pods")
	require.NoError(t, d.Apply(t.Context(), spec))
	require.True(t, m.hasClusterInit(), "the last try is at work: systemd must not start K3s with a part of the data")
	m.crash(d, running)
	for range 2 {
		err := d.Apply(t.Context(), spec)
		require.ErrorIs(t, err, ErrIncomplete)
		require.ErrorContains(t, err, "v1.36.3+k3s1 failed to migrate from SQLite to etcd in 5 attempts")
		require.False(t, m.hasClusterInit())
		require.NoDirExists(t, m.path(upstream.EtcdDir))
		m.waitStarts(2)
	}
	require.FileExists(t, filepath.Join(m.root, upstream.SQLite))
	require.NoError(t, d.Stop(t.Context()))
}
