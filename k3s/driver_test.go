package k3s

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

// syncBuffer is a log buffer that is safe for concurrent use.
type syncBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

func (b *syncBuffer) logger() *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

func TestDriver_ApplyIsIdempotent(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), worker()))
	m.waitStarts(1)
	before := m.files()
	for range 20 {
		require.NoError(t, d.Apply(t.Context(), worker()))
	}
	require.Equal(t, before, m.files(), "files written or programs asked")
	require.Len(t, m.starts(), 1)
	requireFile(t, filepath.Join(m.bin, "asked"), "version\n")
	require.NoError(t, d.Stop(t.Context()))
}

// files returns the modification time of every file on the machine.
func (m *machine) files() map[string]time.Time {
	all := map[string]time.Time{}
	require.NoError(m.t, filepath.WalkDir(m.root, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err == nil && filepath.Base(path) != "k3s.log" {
			all[path] = info.ModTime()
		}
		return err
	}))
	return all
}

func TestDriver_RemovesClusterInitWithoutRestart(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), initMaster()))
	m.waitStarts(1)
	founding, err := os.ReadFile(m.path(configFile))
	require.NoError(t, err)
	require.Contains(t, string(founding), "cluster-init: true")

	// The CA is committed: cluster-init is removed from the file, and K3s keeps running.
	m.write(upstream.ServerCA, "ca")
	m.write(upstream.EtcdWAL+"/0.wal", "log")
	sum := sha256.Sum256([]byte("ca"))
	committed := with(initMaster(), func(s *Spec) { s.ClusterInit, s.CAHash = false, hex.EncodeToString(sum[:]) })
	require.NoError(t, d.Apply(t.Context(), committed))
	later, err := os.ReadFile(m.path(configFile))
	require.NoError(t, err)
	require.NotContains(t, string(later), "cluster-init")
	require.Len(t, m.starts(), 1)
	require.NoError(t, d.Stop(t.Context()))
}

func TestDriver_RefusesToStartAloneWithoutClusterData(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	alone := with(joiningServer(), func(s *Spec) { s.ServerURL = "" })
	require.ErrorIs(t, d.Apply(t.Context(), alone), ErrNoClusterData, "nothing on disk")
	m.write(upstream.ServerCA, "another cluster")
	require.ErrorIs(t, d.Apply(t.Context(), alone), ErrNoClusterData, "only the CA of another cluster")
	sum := sha256.Sum256([]byte("ca"))
	m.write(upstream.ServerCA, "ca")
	nameless := with(alone, func(s *Spec) { s.CAHash = hex.EncodeToString(sum[:]) })
	require.ErrorIs(t, d.Apply(t.Context(), nameless), ErrNoClusterData,
		"the node has the cluster's CA but no data: it went down before it joined etcd")
	require.Empty(t, m.starts())

	require.NoError(t, d.Apply(t.Context(), with(alone, func(s *Spec) { s.DatastoreEndpoint = testEndpoint })),
		"the datastore holds it")
	m.waitStarts(1)
	require.NoError(t, d.Stop(t.Context()))
}

// lastServer writes the cluster's data and returns the spec of a server with no server to join.
func (m *machine) lastServer() Spec {
	m.write(upstream.ServerCA, "ca")
	m.write(upstream.EtcdWAL+"/0.wal", "log")
	sum := sha256.Sum256([]byte("ca"))
	return with(joiningServer(), func(s *Spec) { s.ServerURL, s.CAHash = "", hex.EncodeToString(sum[:]) })
}

func TestDriver_RefusesToStartRemovedMemberAlone(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	alone := m.lastServer()
	m.write(upstream.EtcdTombstone, "")
	require.ErrorIs(t, d.Apply(t.Context(), alone), ErrNoClusterData)
	require.Empty(t, m.starts())
}

// K3s keeps running when its member is removed, and rejoins only after a restart.
func TestDriver_RejoinsAfterEtcdMemberRemoval(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	joining := joiningServer()
	require.NoError(t, d.Apply(t.Context(), joining))
	m.waitStarts(1)
	m.write(upstream.EtcdWAL+"/0.wal", "log")
	require.NoError(t, d.Apply(t.Context(), joining))
	require.Len(t, m.starts(), 1)
	m.write(upstream.EtcdTombstone, "")
	for range 2 {
		require.NoError(t, d.Apply(t.Context(), joining))
		m.waitStarts(2)
	}
	require.Len(t, m.starts(), 2)
	require.NoDirExists(t, m.path(upstream.EtcdDir))
	require.DirExists(t, m.path(etcdBackupDir))
	require.NoError(t, d.Stop(t.Context()))
}

// K3s exits with 0 even after a failed reset.
func TestResetCluster_TakesResultFromK3sLog(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	alone := m.lastServer()
	expectMessage := func(text string) {
		script := "[ \"$1\" = --version ] && echo 'k3s version v1.36.3+k3s1 (abc)' || echo '" + text + "'\n"
		m.installScript(script)
	}
	log, name := m.path(upstream.EtcdWAL), "0000000000000000-0000000000000000.wal"
	require.NoError(t, os.RemoveAll(log))
	follower, err := os.ReadFile("etcd/testdata/follower.wal")
	require.NoError(t, err)
	m.write(upstream.EtcdWAL+"/"+name, string(follower))
	expectMessage("level=error msg=\"Shutdown request received: failed to reset\"")
	require.ErrorContains(t, d.ResetCluster(t.Context(), alone), "failed to reset")
	expectMessage("level=info msg=\"Managed etcd cluster membership has been reset, restart without --cluster-reset flag now.\"")
	require.NoError(t, d.ResetCluster(t.Context(), alone))

	// Otherwise etcd would drop entries that are not marked as committed.
	committed, err := os.ReadFile("etcd/testdata/committed.wal")
	require.NoError(t, err)
	requireFile(t, filepath.Join(log, name), string(committed))

	committed[len(committed)/2] ^= 1
	m.write(upstream.EtcdWAL+"/"+name, string(committed))
	for range 2 {
		require.ErrorIs(t, d.ResetCluster(t.Context(), alone), ErrCorrupt)
		require.Error(t, d.State().Datastore.Corruption, "it is not read each time")
	}
}

// K3s crashed for a transient reason, and the datastore check is inconclusive.
func TestDriver_StopsK3sOnceForInconclusiveDatastoreCheck(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, os.WriteFile(filepath.Join(m.bin, "die"), nil, 0o600))
	m.write(upstream.EtcdWAL+"/"+strings.Repeat("x", 16)+"-"+strings.Repeat("x", 16)+".wal", "")
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	m.eventually(func() bool { return d.State().CrashLooping }, "K3s to fail")
	require.NoError(t, os.Remove(filepath.Join(m.bin, "die")))
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	last := func() int {
		all := m.starts()
		return all[len(all)-1].PID
	}
	m.eventually(func() bool { return alive(last()) }, "K3s to live")
	survivor := last()
	for range 3 {
		require.True(t, d.State().CrashLooping, "K3s has not been healthy for long enough")
		require.NoError(t, d.Apply(t.Context(), joiningServer()))
	}
	require.True(t, alive(survivor))
	require.NoError(t, d.Stop(t.Context()))
}

func TestDriver_KeepsTokensOutOfArgsEnvAndLog(t *testing.T) {
	t.Setenv("K3S_TOKEN", "of-the-agent")
	t.Setenv("K3S_URL", "https://elsewhere:6443")
	t.Setenv("K3S_SUPERVISOR_PORT", "9345")
	m := newMachine(t)
	var log syncBuffer
	opts := m.options()
	opts.Log = log.logger()
	d := newDriver(opts, systemd{m.root, m.systemctl, m.journal})
	t.Cleanup(func() { require.NoError(t, d.Close()) })
	spec := with(joiningServer(), func(s *Spec) {
		s.Args, s.Env = []string{"--disable traefik"}, map[string]string{"GOGC": "50"}
	})
	require.NoError(t, d.Apply(t.Context(), spec))

	start := m.waitStarts(1)
	require.Equal(t, []string{"server", "--disable", "traefik"}, start.Args)
	env := strings.Join(start.Env, "\n")
	require.Contains(t, env, "GOGC=50")
	for _, name := range []string{"K3S_TOKEN", "K3S_URL", "K3S_SUPERVISOR_PORT"} {
		require.NotContains(t, env, name+"=")
	}
	require.NoError(t, d.Stop(t.Context()))
	requireNoSecrets(t, env+strings.Join(start.Args, " ")+log.String())
	info, err := os.Stat(m.path(configFile))
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
}

func TestDriver_AdoptsK3sOfPreviousAgent(t *testing.T) {
	m := newMachine(t)
	first := m.driver()
	require.NoError(t, first.Apply(t.Context(), worker()))
	pid := m.waitStarts(1).PID
	require.NoError(t, first.Close())
	require.True(t, alive(pid))

	second := m.driver()
	m.eventually(func() bool { return second.State().Running }, "the new agent to see K3s")
	require.NoError(t, second.Stop(t.Context()))
	require.False(t, alive(pid))
	require.False(t, second.State().Running)
	require.Len(t, m.starts(), 1)
}

func TestDriver_StopsPreviousRole(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), worker()))
	first := m.waitStarts(1)
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	require.False(t, alive(first.PID))
	require.Equal(t, []string{"server"}, m.waitStarts(2).Args)
	require.NoError(t, d.Stop(t.Context()))
}

func TestDriver_IsSafeForConcurrentUse(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, os.WriteFile(filepath.Join(m.bin, "die"), nil, 0o600))
	var all sync.WaitGroup
	for i := range 4 {
		all.Go(func() {
			for range 2 {
				spec := worker()
				if i%2 == 0 {
					spec = joiningServer()
				}
				if i == 3 {
					_ = d.Stop(t.Context()) // may race with an Apply for another role
					continue
				}
				_ = d.Apply(t.Context(), spec)
				_ = d.State()
			}
		})
	}
	all.Wait()
	require.NoError(t, d.Stop(t.Context()))
	require.Equal(t, State{}, d.State())
	count := len(m.starts())
	require.NoError(t, os.Remove(filepath.Join(m.bin, "die")))
	require.NoError(t, d.Apply(t.Context(), worker()))
	m.waitStarts(count + 1)
	require.NoError(t, d.Stop(t.Context()))
}

// Stale state after a wipe would make the site commit the old CA.
func TestDriver_ClearsStateAfterWipe(t *testing.T) {
	m := newMachine(t)
	api := newFakeAPI(t)
	api.install(m, upstream.AdminKubeconfig)
	m.write(upstream.ServerCA, "old")
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	m.eventually(func() bool { return d.State().Serving && d.State().NodeReady }, "the node to be ready")
	changed := d.Changed()
	kept, err := d.Wipe(t.Context(), false)
	require.NoError(t, err)
	require.Empty(t, kept)
	require.Equal(t, State{}, d.State())
	<-changed
	require.NoError(t, d.Apply(t.Context(), initMaster()))
	require.Empty(t, d.State().CAHash)
	require.NoError(t, d.Stop(t.Context()))
}

func TestDriver_WipeRemovesUnitDropIn(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), worker()))
	m.waitStarts(1)
	dropIn := m.path(unitDir + "/k3s-agent.service.d/50-muster.conf")
	require.FileExists(t, dropIn)
	_, err := d.Wipe(t.Context(), false)
	require.NoError(t, err)
	require.NoFileExists(t, dropIn, "K3s's own installer makes a unit of that name")
}

// Each case is a disk state that a crash during Apply can leave.
func TestDriver_ApplyResumesAfterCrashAtEachStep(t *testing.T) {
	for name, crash := range map[string]func(m *machine){
		"before anything":     func(*machine) {},
		"configuration begun": func(m *machine) { m.write(upstream.ConfigDir+"/.50-muster.yaml.123", "token: x") },
		"configuration there": func(m *machine) { m.write(configFile, "token: old\n") },
		"unit there":          func(m *machine) { m.write(unitDir+"/k3s-agent.service", "[Unit]\n") },
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			crash(m)
			d := m.driver()
			require.NoError(t, d.Apply(t.Context(), worker()))
			m.waitStarts(1)
			text, err := worker().render()
			require.NoError(t, err)
			requireFile(t, m.path(configFile), string(text))
			require.NoError(t, d.Stop(t.Context()))
		})
	}
}

func TestCAHash_HashesTheCAFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "ca")
	_, err := caHash(path)
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.NoError(t, os.WriteFile(path, []byte("abc"), 0o600))
	hash, err := caHash(path)
	require.NoError(t, err)
	require.True(t, strings.HasPrefix(hash, "ba7816bf8f01cfea"))
}

// A power cut has damaged the datastore. A wipe keeps it for later salvage.
func TestDriver_ReportsAndKeepsADamagedDatastore(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, os.WriteFile(filepath.Join(m.bin, "die"), nil, 0o600))
	log, err := os.ReadFile("etcd/testdata/committed.wal")
	require.NoError(t, err)
	const file = "/0000000000000000-0000000000000000.wal"
	m.write(upstream.EtcdWAL+file, string(log))
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	m.eventually(func() bool { return d.State().CrashLooping }, "K3s to fail")
	require.NoError(t, d.Apply(t.Context(), joiningServer()), "it fails for another reason")

	log[len(log)/2] ^= 1
	m.write(upstream.EtcdWAL+file, string(log))
	d.datastoreChecked = false // as after a reboot
	m.eventually(func() bool { return d.State().CrashLooping }, "K3s to fail")
	require.ErrorIs(t, d.Apply(t.Context(), joiningServer()), ErrCorrupt)
	require.Error(t, d.State().Datastore.Corruption)
	require.ErrorIs(t, d.Apply(t.Context(), joiningServer()), ErrCorrupt)
	debug := with(joiningServer(), func(s *Spec) { s.Args = append(s.Args, "--debug") })
	require.ErrorIs(t, d.Apply(t.Context(), debug), ErrCorrupt, "changed settings do not repair the datastore")

	const another = replacedServerDir + "/db/etcd/member/snap/db"
	m.write(another, "the only data of another cluster")
	kept, err := d.Wipe(t.Context(), true)
	require.NoError(t, err)
	requireFile(t, m.path(another), "the only data of another cluster")
	requireFile(t, m.path(kept+"/db/etcd/member/wal"+file), string(log))
	count := len(m.starts())
	require.NoError(t, os.Remove(filepath.Join(m.bin, "die")))
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	m.waitStarts(count + 1)
	require.NoError(t, d.Stop(t.Context()))
}
