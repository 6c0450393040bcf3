package k3s

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/upstream"
)

func TestDriver_RemovesEmptyFilesBeforeStart(t *testing.T) {
	m := newMachine(t)
	empty := []string{
		upstream.DataDir + "/server/tls/server-ca.key", upstream.DataDir + "/server/tls/etcd/peer-ca.crt",
		upstream.DataDir + "/agent/client-kubelet.crt",
	}
	for _, path := range empty {
		m.write(path, "")
	}
	m.write(upstream.DataDir+"/server/tls/server-ca.crt", "ca")
	m.write(upstream.EtcdTombstone, "")
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	m.waitStarts(1)
	for _, path := range empty {
		require.NoFileExists(t, m.path(path))
	}
	require.FileExists(t, m.path(upstream.DataDir+"/server/tls/server-ca.crt"))
	require.FileExists(t, m.path(upstream.EtcdTombstone), "that one means something")

	password, err := os.ReadFile(m.path(upstream.NodePassword))
	require.NoError(t, err)
	require.Len(t, password, 33)
	require.NoError(t, d.Stop(t.Context()))
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	m.waitStarts(2)
	again, err := os.ReadFile(m.path(upstream.NodePassword))
	require.NoError(t, err)
	require.Equal(t, password, again, "the cluster knows the first one")
	require.NoError(t, d.Stop(t.Context()))
}

func TestDriver_DiscardsEtcdOfFailedInit(t *testing.T) {
	m := newMachine(t)
	m.write(upstream.ServerCA, "a person's own")
	m.write(upstream.EtcdWAL+"/0.wal", "begun")
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), initMaster()))
	m.waitStarts(1)
	require.NoError(t, d.Apply(t.Context(), with(initMaster(), func(s *Spec) { s.DiscardEtcd = true })))
	require.DirExists(t, m.path(upstream.EtcdWAL), "it runs")

	require.NoError(t, d.Stop(t.Context()))
	require.NoError(t, d.Apply(t.Context(), with(initMaster(), func(s *Spec) { s.DiscardEtcd = true })))
	m.waitStarts(2)
	require.NoDirExists(t, m.path(upstream.EtcdWAL))
	require.DirExists(t, m.path(etcdBackupDir), "it may be of before the site")
	require.FileExists(t, m.path(upstream.ServerCA))

	require.NoError(t, d.Stop(t.Context()))
	m.write(upstream.EtcdWAL+"/0.wal", "begun again")
	require.NoError(t, d.Apply(t.Context(), with(initMaster(), func(s *Spec) { s.DiscardEtcd = true })))
	m.waitStarts(3)
	require.NoDirExists(t, m.path(upstream.EtcdDir))
	require.NoError(t, d.Stop(t.Context()))
}

func TestDriver_RemovesUnsyncedBinariesAfterReboot(t *testing.T) {
	m := newMachine(t)
	binDir := upstream.BinariesDir + "/" + strings.Repeat("ab", 32)
	m.write(binDir+"/bin/k3s", "in part")
	m.write(upstream.BinariesDir+"/cni/mine", "a person's own")
	boot := func(start int) {
		require.NoError(t, os.RemoveAll(m.path("/run/muster")))
		d := m.driver()
		require.NoError(t, d.Apply(t.Context(), joiningServer()))
		m.waitStarts(start)
		require.NoError(t, d.Stop(t.Context()))
	}
	boot(1)
	require.NoDirExists(t, m.path(binDir))
	require.FileExists(t, m.path(upstream.BinariesDir+"/cni/mine"))

	m.write(binDir+"/bin/k3s", "program")
	require.NoError(t, m.driver().Sync())
	boot(2)
	require.FileExists(t, m.path(binDir+"/bin/k3s"))
}

func TestDriver_RemovesOnlyPodLeasesAfterReboot(t *testing.T) {
	m := newMachine(t)
	const networks = cniStateDir + "/networks"
	m.write(networks+"/cbr0/10.42.0.5", "a pod that is gone")
	m.write(networks+"/cbr0/fd00:42::5", "another")
	m.write(networks+"/cbr0/last_reserved_ip.0", "10.42.0.5")
	m.write(networks+"/podman/10.88.0.5", "a container of Podman's")

	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	m.waitStarts(1)
	require.NoError(t, d.Stop(t.Context()))

	require.NoFileExists(t, m.path(networks+"/cbr0/10.42.0.5"))
	require.NoFileExists(t, m.path(networks+"/cbr0/fd00:42::5"))
	require.FileExists(t, m.path(networks+"/cbr0/last_reserved_ip.0"), "or pods get each other's addresses")
	require.FileExists(t, m.path(networks+"/podman/10.88.0.5"))
}
