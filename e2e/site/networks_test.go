package site

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
)

// Two routed networks without multicast. n2's bootstrap address for n1 is inside K3s's default service CIDR.
func TestDiscovery_FindsRoutedNodeByBootstrapAddress(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes, config.Bootstrap = true, 2, []string{"10.43.7.10:4847"}
	s := startSite(t, 1, config, withoutK3sBinary)
	s.run("n1", "sh", "-c", "ip link add d0 type bridge && ip link set d0 up && ip addr add 10.43.7.10/24 dev d0 && ip link set eth0 multicast off")
	require.NoError(t, s.KillAgent(t.Context(), "n1", unix.SIGKILL))
	require.NoError(t, s.Start(t.Context(), "n1"))
	_, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	n1, err := s.NodeAddr("n1")
	require.NoError(t, err)
	s.run("n2", "ip", "route", "add", "10.43.7.0/24", "via", n1.String())
	s.waitReady(shortTimeout)
	s.run("n2", "ping", "-c", "1", "-w", "10", s.assignments()["n1"].Address)
}

func TestLongLAN_OverlapWithPodCIDRBlocksBootstrap(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes = 2
	s := startSite(t, 1, config, withRealPods)
	s.run("n1", "ip", "addr", "add", "10.42.0.11/23", "dev", "eth0")
	_, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	s.waitWhy(shortTimeout, "n1", "10.42.0.11", "--cluster-cidr=10.44.0.0/16")
	config.K3s = map[string]any{"args": []string{"--cluster-cidr=10.44.0.0/16"}}
	for _, name := range []string{"n1", "n2"} {
		require.NoError(t, s.Configure(t.Context(), name, config.yaml(t)))
		require.NoError(t, s.KillAgent(t.Context(), name, unix.SIGKILL))
		require.NoError(t, s.Start(t.Context(), name))
	}
	s.waitReady(readyTimeout)
	s.waitPodConnectivity()
}

// VirtualBox gives every machine 10.0.2.15 as its first address.
func TestLongLAN_SkipsAddressSharedByAllNodes(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.MinimumNodes, config.VPN = 3, map[string]any{"create": false}
	s := startSite(t, 2, config)
	for _, name := range []string{"n1", "n2"} { // one NIC suffices: only the order matters
		own, err := s.NodeAddr(name)
		require.NoError(t, err)
		lan := s.run(name, "sh", "-c", "ip -4 -o addr show eth0 | grep -o '"+own.String()+"/[0-9]*'")
		s.run(name, "sh", "-c", "ip addr add 10.0.2.15/24 dev eth0; ip addr del "+strings.TrimSpace(lan)+
			" dev eth0; ip addr add "+strings.TrimSpace(lan)+" dev eth0")
	}
	_, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	var addresses []string
	for _, node := range s.waitKubeReady(readyTimeout) {
		require.False(t, strings.HasPrefix(node.InternalIP, "10.0.2."), node.InternalIP)
		require.False(t, slices.Contains(addresses, node.InternalIP))
		addresses = append(addresses, node.InternalIP)
	}
	require.Len(t, addresses, 3)
}

func TestLongLAN_UsesConfiguredInterface(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes, config.LAN = true, 2, "eth0"
	s := startSite(t, 1, config, withoutK3sBinary)
	second := "ip link add nat0 type bridge && ip link set nat0 up && ip addr add 10.0.2.15/24 dev nat0"
	s.run("n1", "sh", "-c", second)
	_, err := s.Add(t.Context(), 1)
	require.NoError(t, err)
	s.run("n2", "sh", "-c", second)
	s.waitReady(shortTimeout)
	s.run("n1", "ping", "-c", "1", "-w", "10", s.assignments()["n2"].Address)

	config.LAN = "10.9.0.0/24"
	require.NoError(t, s.Configure(t.Context(), "n2", config.yaml(t)))
	require.NoError(t, s.KillAgent(t.Context(), "n2", unix.SIGKILL))
	require.NoError(t, s.Start(t.Context(), "n2"))
	s.waitCondition(shortTimeout, "n2", condition.LANNotFound, "10.9.0.0/24", "nat0 10.0.2.15/24")
}

// microk8s#429: a site is bootstrapped on a workbench, and then moved to a LAN whose subnet is within its mesh range.
func TestLongLAN_SiteMovesIntoItsMeshRange(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes, config.VPN = true, 2, map[string]any{"range": "10.77.0.0/16"}
	s := startSite(t, 2, config, withoutK3sBinary)
	s.waitReady(shortTimeout)
	master := s.byRole()["master"][0]
	worker := s.others(master)[0]
	mesh := s.assignments()[master].Address
	move := func(name, address string) {
		require.NoError(t, s.KillAgent(t.Context(), name, unix.SIGKILL))
		s.run(name, "sh", "-c", "ip -4 addr flush dev eth0 && ip addr add "+address+"/21 dev eth0")
		require.NoError(t, s.Start(t.Context(), name))
	}

	move(master, "10.77.3.1")
	move(worker, "10.77.3.2")
	s.waitReady(shortTimeout)
	s.run(worker, "ping", "-c", "1", "-w", "60", mesh)
	s.run(master, "muster", "site", "dns", "set", "a.example", mesh)
	for _, name := range []string{master, worker} {
		s.waitCondition(shortTimeout, name, condition.MeshRangeOverlap, "10.77.0.0/21")
	}

	move(worker, mesh)
	s.waitCondition(shortTimeout, worker, condition.MeshAddressConflict, mesh)
	s.waitCondition(shortTimeout, worker, condition.QuorumLostInOverlap)
}
