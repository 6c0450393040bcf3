package k3s

import (
	"encoding/binary"
	"errors"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/k3s/release"
	"github.com/muster-edge/muster/k3s/snapshot"
	"github.com/muster-edge/muster/k3s/upstream"
)

// These tests simulate the behaviour found in K3s's source, and check that the driver still starts K3s when an
// assumption about K3s is wrong.

// installScript replaces the machine's K3s with a shell script.
func (m *machine) installScript(script string) {
	m.t.Helper()
	systemtest.WriteExecutable(m.t, filepath.Join(m.bin, "k3s.new"), []byte("#!/bin/sh\n"+script))
	require.NoError(m.t, os.Rename(filepath.Join(m.bin, "k3s.new"), filepath.Join(m.bin, "k3s")))
}

func TestFinder_AcceptsAVersionLineThatStartsWithTheFileName(t *testing.T) {
	const program = "#!/bin/sh\necho \"$(basename \"$0\") version v1.36.3+k3s1 (abc)\"\n"
	server := httptest.NewServer(serve(program))
	defer server.Close()
	file := filepath.Join(t.TempDir(), "k3s-arm64")
	systemtest.WriteExecutable(t, file, []byte(program))
	for name, source := range map[string]release.Source{
		"download": {URL: server.URL + "/k3s", SHA256: sha(program)}, "file": {Path: file},
	} {
		t.Run(name, func(t *testing.T) {
			finder := release.NewFinder(source, t.TempDir(), t.TempDir(), server.Client(), nil)
			path, err := finder.Find(t.Context())
			require.NoError(t, err)
			version, err := finder.Version(t.Context(), path)
			require.NoError(t, err)
			require.Equal(t, "v1.36.3+k3s1", version)
		})
	}
}

func TestDriver_StartsK3sOfAnUnknownVersion(t *testing.T) {
	for name, resp := range map[string]string{"other format": "echo K3s 2", "failure": "exit 1"} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.installScript(`[ "$1" != --version ] && exec sleep 1000` + "\n" + resp)
			d := m.driver()
			require.NoError(t, d.Apply(t.Context(), worker()))
			m.eventually(func() bool { return d.State().Running }, "K3s to run")
			require.Equal(t, unknownVersion, d.State().Version)
		})
	}
}

func TestDriver_LeavesItToK3sToRejectItsConfiguration(t *testing.T) {
	for name, c := range map[string]struct{ path, text string }{
		"not a mapping":    {upstream.ConfigFile, "- x\n"},
		"not YAML":         {upstream.ConfigFile, "a: ["},
		"very large":       {upstream.ConfigFile, "a: " + strings.Repeat("x", maxUserConfigSize)},
		"a directory":      {upstream.ConfigFile + "/x", ""},
		"dual-stack range": {upstream.ConfigDir + "/90-x.yaml", "cluster-cidr: 10.44.0.0/16,fd00:44::/56\n"},
		"cleanup fails":    {upstream.BinariesDir, "not a directory"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.write(c.path, c.text)
			require.NoError(t, m.driver().Apply(t.Context(), initMaster()))
			m.waitStarts(1)
		})
	}
}

// A worker has no server/tls. K3s writes it from the datastore at its start.
func TestDriver_StartsFromASQLiteSnapshotOnAWorker(t *testing.T) {
	m := newMachine(t)
	alone := m.lastServer()
	require.NoError(t, os.RemoveAll(m.path(upstream.EtcdDir)))
	m.write(upstream.SQLite, "SQLite format 3\x00 the cluster")
	snap, err := snapshot.Store{Root: m.root}.SaveOffline(snapshot.Snapshot{K3s: "v1.36.3+k3s1", Pinned: true})
	require.NoError(t, err)
	require.NoError(t, os.RemoveAll(m.path(upstream.ServerDir)))
	d := m.driver()
	require.NoError(t, d.Restore(t.Context(), alone, snap.Name))
	require.FileExists(t, m.path(upstream.SQLite))
	require.NoError(t, d.Apply(t.Context(), alone))
	m.waitStarts(1)

	keys := upstream.CredDir + "/encryption-config.json"
	m.write(keys, "rotated since the snapshot, or the only copy")
	require.NoError(t, d.Restore(t.Context(), alone, snap.Name))
	info, err := os.Stat(m.path(keys))
	require.NoError(t, err, "the datastore may not have the keys")
	require.Zero(t, info.ModTime().Unix(), "K3s refuses keys that are newer than the datastore's")
}

func TestDriver_RemovesTheCertificateOfAnEmptyKubeconfig(t *testing.T) {
	m := newMachine(t)
	m.write(upstream.CredDir+"/scheduler.kubeconfig", "")
	m.write(upstream.ServerTLS+"client-scheduler.crt", "certificate")
	m.write(upstream.CredDir+"/admin.kubeconfig", "kubeconfig")
	m.write(upstream.AdminCertificate, "certificate")
	require.NoError(t, m.driver().Apply(t.Context(), m.lastServer()))
	require.NoFileExists(t, m.path(upstream.ServerTLS+"client-scheduler.crt"), "K3s would not write the kubeconfig again")
	require.FileExists(t, m.path(upstream.AdminCertificate))
}

func TestDriver_RemovesCredentialsThatAPowerCutEmptied(t *testing.T) {
	m := newMachine(t)
	alone := m.lastServer()
	emptied := []string{upstream.ServerCA, upstream.Passwd, upstream.CredDir + "/ipsec.psk"}
	for _, path := range emptied {
		m.write(path, "")
	}
	require.NoError(t, m.driver().Apply(t.Context(), alone))
	m.waitStarts(1)
	for _, path := range emptied {
		require.NoFileExists(t, m.path(path), "K3s restores only missing files")
	}
	for _, dir := range upstream.BootstrapDirs {
		entries, err := os.ReadDir(m.path(dir))
		require.NoError(t, err)
		require.NotEmpty(t, entries, "K3s would generate new CAs")
	}
}

func TestDriver_RemovesPreloadedArchivesAfterAReboot(t *testing.T) {
	m := newMachine(t)
	archive := upstream.ImagesDir + preloadPrefix + "k3s-airgap-images-amd64.tar.zst"
	m.write(archive, "cut short")
	require.NoError(t, m.driver().Apply(t.Context(), worker()))
	require.NoFileExists(t, m.path(archive))
}

func TestDriver_KeepsPasswdWhileTheAgentTokenIsTheFirst(t *testing.T) {
	m := newMachine(t)
	m.write(upstream.Passwd, "tokens")
	require.NoError(t, m.driver().Apply(t.Context(), m.lastServer()))
	m.waitStarts(1)
	require.FileExists(t, m.path(upstream.Passwd), "without it K3s rewrites all CAs")
}

func TestDriver_DoesNotCountAnotherClusterAsServing(t *testing.T) {
	m := newMachine(t)
	newFakeAPI(t).install(m, upstream.AdminKubeconfig)
	alone := m.lastServer()
	m.write(upstream.ServerCA, "another cluster")
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), alone))
	m.eventually(func() bool { return d.State().Unready.Args["expected"] == alone.CAHash[:12] }, "the CAs to be compared")
	require.False(t, d.State().Serving || d.State().NodeReady)

	m.write(upstream.ServerCA, "ca")
	m.eventually(func() bool { return d.State().Serving }, "the site's cluster to count")
}

// Muster's reader of etcd's files can be wrong, for example about a newer format.
func TestDriver_WithdrawsDamageWhenK3sServes(t *testing.T) {
	m := newMachine(t)
	newFakeAPI(t).install(m, upstream.AdminKubeconfig)
	m.write(upstream.SQLite, "a format that Muster does not know")
	d := m.driver()
	d.setCorruption(errors.New("not a database"))
	require.ErrorIs(t, d.Apply(t.Context(), joiningServer()), ErrCorrupt)
	m.waitStarts(1)
	m.eventually(func() bool { return d.State().Serving }, "K3s to serve")
	require.NoError(t, d.State().Datastore.Corruption)
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
}

func TestRedactedExitReason_FindsReasonOfShutdownRequest(t *testing.T) {
	const line = `time="2026-03-05T20:00:01Z" level=error msg="Shutdown request received: etcd cluster join failed: why"`
	require.Equal(t, "etcd cluster join failed: why", redactedExitReason(line+"\n"))
}

// etcdSnapshot gives the machine an etcd database and returns the name of its snapshot.
func (m *machine) etcdSnapshot() string {
	m.t.Helper()
	m.write(upstream.EtcdDir+"/member/snap/db", string(make([]byte, 4096)))
	snap, err := snapshot.Store{Root: m.root}.SaveOffline(snapshot.Snapshot{Pinned: true})
	require.NoError(m.t, err)
	return snap.Name
}

func TestRestore_ReadsTheLocalFileWhenS3IsConfigured(t *testing.T) {
	m := newMachine(t)
	alone := m.lastServer()
	alone.Args = []string{"--etcd-s3", "--etcd-s3-bucket=b"}
	m.setVersion("v1.36.3+k3s1")
	require.NoError(t, m.driver().Restore(t.Context(), alone, m.etcdSnapshot()))
	args, err := os.ReadFile(filepath.Join(m.bin, "said"))
	require.NoError(t, err)
	require.Regexp(t, `--etcd-s3 .* --etcd-s3=false\n$`, string(args), "the last value counts")
}

func TestRestore_IgnoresErrorsThatAreNoExitReason(t *testing.T) {
	m := newMachine(t)
	m.installScript(`echo 'level=error msg="Sending HTTP 503"'; echo 'level=info msg="done, in new words"'`)
	require.NoError(t, m.driver().Restore(t.Context(), m.lastServer(), m.etcdSnapshot()))
}

func TestRestore_SucceedsWhenK3sReportsItAndThenFailsToExit(t *testing.T) {
	m := newMachine(t)
	m.installScript(`echo 'level=error msg="Managed etcd cluster membership has been reset"'; exit 1`)
	require.NoError(t, m.driver().Restore(t.Context(), m.lastServer(), m.etcdSnapshot()))
}

func TestRestore_WorksOnAMemberThatWasRemoved(t *testing.T) {
	m := newMachine(t)
	alone, name := m.lastServer(), m.etcdSnapshot()
	m.write(upstream.EtcdTombstone, "")
	m.installScript(`[ ! -e ` + m.path(upstream.EtcdTombstone) + ` ] || ` +
		`{ echo 'level=fatal msg="tombstone file has been detected but --server is empty"'; exit 1; }`)
	require.NoError(t, m.driver().Restore(t.Context(), alone, name))
}

func TestRestore_KeepsPasswdWhenItFails(t *testing.T) {
	m := newMachine(t)
	m.installScript(`echo 'level=fatal msg="bad snapshot"'; exit 1`)
	m.write(upstream.Passwd, "tokens")
	require.ErrorContains(t, m.driver().Restore(t.Context(), m.lastServer(), m.etcdSnapshot()), "bad snapshot")
	require.FileExists(t, m.path(upstream.Passwd))
}

func TestDriver_KeepsTheSnapshotFromBeforeAK3sOfUnknownVersion(t *testing.T) {
	m := newMachine(t)
	alone := m.lastServer()
	former := m.etcdSnapshot()
	d := m.driver()
	require.NoError(t, d.rollback.writeMeta(datastoreMeta{K3s: unknownVersion, RollbackSnapshot: former, OnTrial: true}))
	require.NoError(t, d.Apply(t.Context(), alone))
	require.Equal(t, DatastoreStatus{RollbackSnapshot: former, Downgraded: true, OnTrial: true}, d.State().Datastore)
}

func TestDriver_AllowsTimeToRewriteALargeDatastore(t *testing.T) {
	m := newMachine(t)
	alone := m.lastServer()
	m.write(metaFile, `{"k3s":"v1.36.3+k3s1"}`)
	m.write(upstream.SQLite, "")
	d := m.driver()
	for size, want := range map[int64]time.Duration{20e6: 0, 800e6: 10 * time.Minute} {
		require.NoError(t, os.Truncate(m.path(upstream.SQLite), size))
		require.NoError(t, d.Apply(t.Context(), alone))
		require.Equal(t, want, d.State().Datastore.RewriteTime)
	}
}

func TestDriver_NeverStartsServerThatLostItsDatastore(t *testing.T) {
	for _, server := range []string{"", joiningServer().ServerURL} {
		m, spec := newMachine(t), joiningServer()
		spec.ServerURL, spec.HadDatastore = server, true
		d := m.driver()
		require.ErrorIs(t, d.Apply(t.Context(), spec), ErrCorrupt, "missing")
		for _, empty := range []string{"", "S"} {
			m.write(upstream.SQLite, empty)
			require.ErrorIs(t, d.Apply(t.Context(), spec), ErrCorrupt)
		}
		m.write(upstream.EtcdWAL+"/0.tmp", "preallocated")
		require.ErrorIs(t, d.Apply(t.Context(), spec), ErrCorrupt, "no segment")
		require.Error(t, d.State().Datastore.Corruption, "the site lets it rejoin")
		require.NoFileExists(t, m.path(configFile))

		m.write(upstream.EtcdWAL+"/0.wal", "put back")
		require.NoError(t, d.Apply(t.Context(), spec))
		m.waitStarts(1)
	}
}

func TestDriver_NeverStartsNewMemberThatLostItsEtcdLog(t *testing.T) {
	m, spec := newMachine(t), joiningServer()
	require.False(t, spec.HadDatastore)
	m.write(upstream.EtcdWAL+"/0.tmp", "preallocated")
	d := m.driver()
	require.ErrorIs(t, d.Apply(t.Context(), spec), ErrCorrupt, "etcd would found a second cluster")
	require.Error(t, d.State().Datastore.Corruption, "the site lets it rejoin")
	require.NoFileExists(t, m.path(configFile))
}

func TestDriver_NeverStartsTruncatedEtcdLogWithTiebreaker(t *testing.T) {
	const segment = upstream.EtcdWAL + "/0000000000000000-0000000000000000.wal"
	const database = upstream.EtcdDir + "/member/snap/db"
	log, err := os.ReadFile("etcd/testdata/follower.wal") // it has 8 entries
	require.NoError(t, err)
	m, spec := newMachine(t), joiningServer()
	spec.HadDatastore, spec.HasTiebreaker = true, true
	m.write(database, "")
	db, err := bbolt.Open(m.path(database), 0o600, &bbolt.Options{NoSync: true})
	require.NoError(t, err)
	require.NoError(t, db.Update(func(tx *bbolt.Tx) error {
		meta, err := tx.CreateBucket([]byte("meta"))
		require.NoError(t, err)
		return meta.Put([]byte("consistent_index"), binary.BigEndian.AppendUint64(nil, 8))
	}))
	require.NoError(t, db.Close())

	d := m.driver()
	m.write(segment, string(log[:len(log)/2]))
	require.ErrorIs(t, d.Apply(t.Context(), spec), ErrCorrupt)
	require.Error(t, d.State().Datastore.Corruption, "the site lets it rejoin")
	m.write(segment, string(log))
	require.NoError(t, d.Apply(t.Context(), spec))
	m.waitStarts(1)
}
