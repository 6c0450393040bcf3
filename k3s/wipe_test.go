package k3s

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/k3s/pods"
	"github.com/muster-edge/muster/k3s/upstream"
)

var wipeTime = time.Date(2026, 11, 20, 12, 0, 0, 0, time.UTC)

const preservedStorageDir = "/storage-20261120T120000.000Z"

// populateClusterData writes the files that K3s leaves on a machine.
func populateClusterData(m *machine) {
	for _, path := range []string{
		configFile, upstream.ConfigFile, upstream.AdminKubeconfig, "/etc/rancher/k3s/registries.yaml", "/etc/rancher/node/password",
		cniStateDir + "/networks/cbr0/10.42.0.2", upstream.FlannelDir + "/subnet.env", upstream.DataDir + "/server/db/etcd/member/snap/db",
		upstream.DataDir + "/server/db/snapshots/s1", upstream.ServerCA, upstream.DataDir + "/server/cred/passwd",
		upstream.DataDir + "/server/token", upstream.DataDir + "/server/agent-token", upstream.DataDir + "/server/node-token",
		upstream.DataDir + "/server/manifests/mine.yaml",
		upstream.DataDir + "/agent/client-kubelet.crt", upstream.DataDir + "/agent/etc/k3s-agent-load-balancer.json", upstream.KubeletKubeconfig,
		upstream.DataDir + "/agent/pod-manifests/vip.yaml", upstream.DataDir + "/agent/etc/kubelet.conf.d/50-mine.conf",
		upstream.DataDir + "/server/tls-1750000000/server-ca.key", upstream.DataDir + "/agent/containerd/layer",
		upstream.DataDir + "/agent/images/airgap.tar.zst",
		upstream.DataDir + "/data/hash/bin/tool", upstream.StorageDir + "/pvc-1/data", upstream.StorageDir + "/pvc-2/data",
		"/run/k3s/containerd/task/state.json", pods.KubeletDir + "/pods/1/volumes/empty-dir/data",
		pods.KubeletDir + "/config.json", pods.KubeletDir + "/seccomp/mine.json", podLogDir + "/kube-system_dns_1/dns/0.log",
	} {
		m.write(path, "x")
	}
}

func (m *machine) tree() []string {
	var all []string
	require.NoError(m.t, filepath.WalkDir(m.root, func(path string, e fs.DirEntry, err error) error {
		if name := strings.TrimPrefix(path, m.root); err == nil && !e.IsDir() && name != "/usr/bin/k3s" {
			all = append(all, name)
		}
		return err
	}))
	slices.Sort(all)
	return all
}

func TestWipe_RemovesClusterStateAndKeepsUserFiles(t *testing.T) {
	m := newMachine(t)
	populateClusterData(m)
	kept, err := wipe(m.root, false, wipeTime)
	require.NoError(t, err)
	require.Equal(t, upstream.DataDir+preservedStorageDir, kept)
	rest := []string{
		upstream.ConfigFile, "/etc/rancher/k3s/registries.yaml", upstream.DataDir + "/agent/etc/kubelet.conf.d/50-mine.conf",
		upstream.DataDir + "/agent/containerd/layer", upstream.DataDir + "/agent/images/airgap.tar.zst", upstream.DataDir + "/data/hash/bin/tool",
		upstream.DataDir + "/server/manifests/mine.yaml", kept + "/pvc-1/data", kept + "/pvc-2/data",
		pods.KubeletDir + "/config.json", pods.KubeletDir + "/seccomp/mine.json",
	}
	require.ElementsMatch(t, rest, m.tree())

	kept, err = wipe(m.root, false, wipeTime)
	require.NoError(t, err, "twice is fine")
	require.Empty(t, kept)
	require.ElementsMatch(t, rest, m.tree())
}

// The cluster's volumes are bound to this node's name and to their path.
func TestWipe_KeepsVolumesInPlaceWhenRejoining(t *testing.T) {
	m := newMachine(t)
	populateClusterData(m)
	kept, err := wipe(m.root, true, wipeTime)
	require.NoError(t, err)
	require.Empty(t, kept)
	requireFile(t, m.path(upstream.StorageDir+"/pvc-1/data"), "x")
	requireFile(t, m.path(pods.KubeletDir+"/pods/1/volumes/empty-dir/data"), "x")
	require.NoFileExists(t, m.path(upstream.ServerCA))
}

func TestWipe_KeepsSnapshotsOnlyWhenRejoining(t *testing.T) {
	m := newMachine(t)
	const snapshot = upstream.EtcdSnapshotsDir + "/etcd-snapshot-nuc1-1799000000"
	m.write(snapshot, "x")
	m.write(upstream.EtcdWAL+"/0.wal", "x")
	m.write(upstream.SQLite, "x")
	_, err := wipe(m.root, true, wipeTime)
	require.NoError(t, err)
	require.Equal(t, []string{snapshot}, m.tree())

	_, err = wipe(m.root, false, wipeTime)
	require.NoError(t, err)
	require.Empty(t, m.tree(), "a node that leaves the site keeps none of its Secrets")
}

func TestWipe_KeepsPodmanIPAMState(t *testing.T) {
	m := newMachine(t)
	podmanFiles := []string{cniStateDir + "/networks/podman/10.88.0.5", cniStateDir + "/results/podman-0123-eth0"}
	ours := []string{
		cniStateDir + "/networks/cbr0/10.42.0.5", cniStateDir + "/results/cbr0-4567-eth0", cniStateDir + "/flannel/4567",
		cniStateDir + "/networks/cbr0/last_reserved_ip.0",
	}
	for _, path := range append(ours, podmanFiles...) {
		m.write(path, "x")
	}
	_, err := wipe(m.root, false, wipeTime)
	require.NoError(t, err)
	require.Equal(t, podmanFiles, m.tree())
}

func TestWipe_SucceedsOnEmptyMachine(t *testing.T) {
	kept, err := wipe(t.TempDir(), false, wipeTime)
	require.NoError(t, err)
	require.Empty(t, kept)
}

func TestWipe_FinishesInterruptedWipe(t *testing.T) {
	for _, done := range append(slices.Clone(wipedPaths), upstream.StorageDir, upstream.AgentDir+"/etc", upstream.KubeletKubeconfig) {
		m := newMachine(t)
		populateClusterData(m)
		require.NoError(t, os.RemoveAll(m.path(done)))
		_, err := wipe(m.root, false, wipeTime)
		require.NoError(t, err)
		for _, path := range wipedPaths {
			require.NoFileExists(t, m.path(path), done)
		}
		require.NoFileExists(t, m.path(upstream.KubeletKubeconfig))
	}
}

func TestWipe_MovesVolumesWithinTheirMount(t *testing.T) {
	m := newMachine(t)
	require.NoError(t, os.MkdirAll(m.path(upstream.StorageDir), 0o755))
	smallDisk(t, m.path(upstream.StorageDir))
	m.write(upstream.StorageDir+"/pvc-1/data", "mine")
	kept, err := wipe(m.root, false, wipeTime)
	require.NoError(t, err)
	require.Equal(t, upstream.StorageDir+preservedStorageDir, kept)
	requireFile(t, m.path(kept+"/pvc-1/data"), "mine")
	kept, err = wipe(m.root, false, wipeTime.Add(time.Hour))
	require.NoError(t, err)
	require.Empty(t, kept, "what was kept once is not moved again")
}

func TestWipe_EmptiesMountedDatastore(t *testing.T) {
	m := newMachine(t)
	require.NoError(t, os.MkdirAll(m.path(upstream.DataDir+"/server/db"), 0o755))
	smallDisk(t, m.path(upstream.DataDir+"/server/db"))
	m.write(upstream.DataDir+"/server/db/etcd/x", "x")
	_, err := wipe(m.root, false, wipeTime)
	require.NoError(t, err)
	requireEmpty(t, m.path(upstream.DataDir+"/server/db"))
}

// K3s leaves containers running when it stops. A volume that one of them has mounted is user data, wherever it is
// mounted.
func TestWipe_KillsPodsAndKeepsMountedVolumes(t *testing.T) {
	systemtest.Needs(t, "root")
	m := newMachine(t)
	populateClusterData(m)
	shimPath := m.path(upstream.DataDir + "/data/hash/bin/containerd-shim-runc-v2")
	installFake(t, shimPath)
	shim := exec.Command(shimPath)
	out, err := shim.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, shim.Start())
	line := make([]byte, 16)
	n, err := out.Read(line)
	require.NoError(t, err)
	container, err := strconv.Atoi(strings.TrimSpace(string(line[:n])))
	require.NoError(t, err)

	pod := "/var/lib/kubelet/pods/a b/volumes/local/pvc-1"
	require.NoError(t, os.MkdirAll(m.path(pod), 0o755))
	require.NoError(t, unix.Mount(m.path(upstream.StorageDir+"/pvc-1"), m.path(pod), "", unix.MS_BIND, ""))
	t.Cleanup(func() { _ = unix.Unmount(m.path(pod), unix.MNT_DETACH) }) // already unmounted if the test passed

	kept, err := m.driver().Wipe(t.Context(), false)
	require.NoError(t, err)
	_ = shim.Wait() // reports that it was killed
	require.False(t, alive(shim.Process.Pid))
	require.False(t, alive(container))
	requireFile(t, m.path(kept+"/pvc-1/data"), "x")
	require.NoDirExists(t, m.path(pod))
}

func TestArchiveDatastore_ResumesAndReplacesEarlierArchive(t *testing.T) {
	m := newMachine(t)
	kept, err := archiveDatastore(m.root, replacedServerDir)
	require.NoError(t, err)
	require.Empty(t, kept, "nothing to keep")

	for _, content := range []string{"one", "two"} {
		m.write(upstream.EtcdWAL+"/0.wal", content)
		m.write(upstream.ServerCA, content)
		// A power cut after the first step.
		require.NoError(t, os.MkdirAll(m.path(upstream.DataDir+"/server-replaced.partial"), 0o700))
		require.NoError(t, os.Rename(m.path(upstream.DataDir+"/server/tls"), m.path(upstream.DataDir+"/server-replaced.partial/tls")))
		kept, err = archiveDatastore(m.root, replacedServerDir)
		require.NoError(t, err)
		for _, path := range []string{"/db/etcd/member/wal/0.wal", "/tls/server-ca.crt"} {
			text, err := os.ReadFile(m.path(kept + path))
			require.NoError(t, err)
			require.Equal(t, content, string(text))
		}
		require.False(t, hasDatastore(m.root))
	}
}
