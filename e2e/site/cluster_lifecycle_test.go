package site

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// These tests cover admin operations and outages in sites with Kubernetes.

// waitEtcdMembers waits until etcd's members are exactly these nodes.
func (s *testSite) waitEtcdMembers(timeout time.Duration, names ...string) {
	s.t.Helper()
	var want []string
	for _, name := range names {
		want = append(want, s.siteName(name))
	}
	slices.Sort(want)
	s.eventually(timeout, fmt.Sprintf("the members of etcd are %v", names), func() error {
		members, err := s.etcdMembers(names[0])
		if err != nil {
			return err
		}
		var have []string
		for name := range members { // HOSTNAME-RANDOM; empty for a joining member
			have = append(have, name[:max(0, strings.LastIndex(name, "-"))])
		}
		slices.Sort(have)
		if !slices.Equal(want, have) {
			return fmt.Errorf("they are %v, not %v", have, want)
		}
		return nil
	})
}

// startCluster starts a site and waits until its control plane has formed.
func startCluster(t *testing.T, nodes, masters int, config cloudConfig, change ...siteOption) *testSite {
	t.Helper()
	s := startSite(t, nodes, config, change...)
	s.waitConverged(readyTimeout, masters, true)
	s.waitFormed(shortTimeout, "n1")
	return s
}

// configMap creates or gets a ConfigMap through any reachable master.
func (s *testSite) configMap(verb, name string) error {
	return s.Kubectl(s.t.Context(), lab.Command{Args: []string{verb, "configmap", name}})
}

// createConfigMap creates a ConfigMap, retrying until it exists.
func (s *testSite) createConfigMap(name string) {
	s.t.Helper()
	s.eventually(readyTimeout, "Kubernetes stores "+name, func() error {
		if s.configMap("create", name) == nil {
			return nil
		}
		return s.configMap("get", name) // the create may have succeeded with its response lost
	})
}

func (s *testSite) waitConfigMapExists(name string) {
	s.t.Helper()
	s.eventually(readyTimeout, "Kubernetes has "+name, func() error { return s.configMap("get", name) })
}

// A worker replaces a live master. Then a master is removed, and later revoked as stolen.
func TestLongCluster_AdminReplacesRemovesAndRevokesNodes(t *testing.T) {
	t.Parallel()
	s := startFormed(t, threeMastersAndWorker)
	before := s.assignments()
	worker, old := s.byRole()["worker"][0], s.byRole()["master/ha"][0]
	via := s.byRole()["master/clusterinit"][0]
	s.createConfigMap("before")

	s.run(via, "muster", "node", "replace", before[old].Hostname, "--yes")
	s.waitRows(replaceTimeout, "the worker is a master",
		func(row lab.NodeStatus) bool { return row.Role == "master/ha" && row.Ready }, worker)
	s.waitRows(replaceTimeout, "the master is a worker",
		func(row lab.NodeStatus) bool { return row.Role == "worker" && row.Ready }, old)
	s.waitKubeReady(replaceTimeout)
	s.waitEtcdMembers(shortTimeout, s.others(old)...)
	s.requireOneEpoch()
	s.waitConfigMapExists("before")

	// Remove another live master. The replaced one is promoted again.
	gone := s.others(via, worker, old)[0]
	require.Contains(t, s.run(via, "muster", "node", "revoke", before[gone].Hostname, "--dry-run"), "CA keys")
	s.run(via, "muster", "node", "remove", before[gone].Hostname, "--yes")
	s.waitCondition(shortTimeout, gone, condition.NodeRemoved)
	s.waitRows(replaceTimeout, "the former master is one again",
		func(row lab.NodeStatus) bool { return row.Role == "master/ha" && row.Ready }, old)
	s.waitEtcdMembers(shortTimeout, s.others(gone)...)
	s.waitNodeDeleted(before[gone].Hostname)
	require.Empty(t, s.k3sProcesses(s.rows()[gone]), "it runs nothing of the site")

	s.run(via, "muster", "node", "revoke", before[gone].ID, "--yes")
	s.waitWhy(shortTimeout, gone, "was revoked")
	s.waitReady(readyTimeout, s.others(gone)...)
	s.waitEtcdMembers(shortTimeout, s.others(gone)...)
	s.waitConfigMapExists("before")
}

// A master's agent is down for much longer than replace_after while its etcd runs. Gossip alone must not trigger a
// replacement.
func TestLongReplacement_SkipsMasterWithLiveEtcd(t *testing.T) {
	t.Parallel()
	config := fastReplaceConfig(t)
	// In the lab, stopping the agent also stops the VPN, so run etcd over the LAN.
	config.VPN = map[string]any{"create": true, "use": false}
	s := startCluster(t, 4, 3, config)
	before := s.assignments()
	victim := s.byRole()["master/ha"][0]
	k3s := s.k3sProcesses(s.rows()[victim])
	other := s.byRole()["master/clusterinit"][0]
	s.waitEtcdMembers(shortTimeout, s.masters()...)
	members, err := s.etcdMembers(other)
	require.NoError(t, err)

	down := s.killAgent(victim)
	s.waitSeenDead(other, victim)
	s.waitCondition(shortTimeout, s.coordinator(), condition.EtcdMemberReachable, before[victim].Hostname)
	hold(t, 4*config.ReplaceAfter-time.Since(down.since))
	for _, name := range s.others(victim) {
		require.Equal(t, before[name], s.assignments()[name], name)
	}
	remaining, err := s.etcdMembers(other)
	require.NoError(t, err)
	require.Equal(t, members, remaining)

	require.NoError(t, s.Start(t.Context(), victim))
	s.waitReady(readyTimeout)
	require.Equal(t, before, s.assignments())
	require.Equal(t, k3s, s.k3sProcesses(s.rows()[victim]), "its K3s ran all the time")
	s.requireOneEpoch()
}

// Without the VPN, etcd identifies a master by its LAN address. A master whose address changes reports it, resumes if
// the old address returns, and rejoins as a worker if an admin replaces it.
func TestLongMaster_ReportsChangedLANAddress(t *testing.T) {
	t.Parallel()
	config := fourNodeHAConfig(t)
	config.VPN = map[string]any{"create": true, "use": false}
	s := startCluster(t, 4, 3, config, withRealPods) // flannel uses the address too
	moved, via := s.byRole()["master/ha"][0], s.byRole()["master/clusterinit"][0]
	hostname := s.assignments()[moved].Hostname
	lease, err := s.NodeAddr(moved)
	require.NoError(t, err)
	raw := lease.As4()
	raw[3] = 200
	other := netip.AddrFrom4(raw)
	raw[3] = 254
	router := netip.AddrFrom4(raw)
	s.eventually(shortTimeout, "it knows by which address it is known", func() error {
		marker, err := os.ReadFile(s.stateFile(moved, "cluster.json"))
		if err == nil && !strings.Contains(string(marker), lease.String()) {
			err = fmt.Errorf("%s", marker)
		}
		return err
	})
	change := func(from, to netip.Addr) {
		s.run(moved, "ip", "address", "del", from.String()+"/16", "dev", "eth0")
		s.run(moved, "ip", "address", "add", to.String()+"/16", "dev", "eth0")
		s.run(moved, "ip", "route", "replace", "default", "via", router.String())
	}

	change(lease, other)
	s.waitCondition(shortTimeout, moved, condition.MasterAddressChanged, lease.String(), other.String(), "muster node replace "+hostname)
	s.createConfigMap("meanwhile") // the others keep quorum
	change(other, lease)
	s.waitReady(readyTimeout)
	s.waitKubeReady(readyTimeout)

	change(lease, other)
	s.waitCondition(shortTimeout, moved, condition.MasterAddressChanged, "muster node replace "+hostname)
	s.run(via, "muster", "node", "replace", hostname, "--yes", "--timeout", "0")
	s.waitRows(replaceTimeout, "it works where it is",
		func(row lab.NodeStatus) bool { return row.Role == "worker" && row.Ready }, moved)
	kube := s.waitKubeReady(replaceTimeout)
	require.Equal(t, other.String(), kube[hostname].InternalIP)
	s.waitEtcdMembers(shortTimeout, s.others(moved)...)
	s.requireOneEpoch()
}

// Five masters are partitioned into two and three. The majority keeps Kubernetes and the ledger writable, and the
// cluster reunites afterwards. Then three masters are lost and the site is recovered from the other two: one keeps its
// etcd data, and the other joins that etcd as a new member.
func TestLongFiveMasters_SurvivePartitionAndLossOfThree(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Masters, config.MinimumNodes = 4, 5
	s := startCluster(t, 5, 5, config)
	before := s.assignments()
	small, large := []string{"n1", "n2"}, []string{"n3", "n4", "n5"}
	s.createConfigMap("before")

	require.NoError(t, s.Partition(t.Context(), small, large))
	for _, name := range small {
		s.waitCondition(shortTimeout, name, condition.QuorumLost)
	}
	s.requireCommitAmong(large, large[0], "during")
	s.eventually(readyTimeout, "the API of the larger side answers", func() error {
		_, err := s.Exec(t.Context(), large[0], "kubectl", "--kubeconfig", "/etc/rancher/k3s/k3s.yaml", "create",
			"configmap", "during")
		return err
	})
	require.NoError(t, s.Heal(t.Context()))
	s.waitConverged(readyTimeout, 5, true)
	require.Equal(t, before, s.assignments())
	s.waitEtcdMembers(shortTimeout, s.names()...)
	s.waitConfigMapExists("during")

	for _, name := range large {
		s.cutPower(name)
	}
	for _, name := range small {
		s.waitCondition(shortTimeout, name, condition.QuorumLost)
	}
	s.eventually(readyTimeout, "a plan that nothing speaks against", func() error {
		out, err := s.Exec(t.Context(), small[0], "muster", "site", "recover", "--dry-run")
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	require.True(t, s.recoverLedger(small[0], "--yes").Done)
	s.waitReady(replaceTimeout, small...)
	s.waitEtcdMembers(replaceTimeout, small...)
	s.waitConfigMapExists("before")
	s.waitConfigMapExists("during")
	s.requireCommitAmong(small, small[1], "after")

	// The returning masters step down and wipe their data, and are then promoted so that the site has five masters
	// again.
	require.NoError(t, s.Start(t.Context(), large...))
	s.waitEtcdMembers(3*replaceTimeout, s.names()...)
	s.waitReady(replaceTimeout)
	s.waitKubeReady(replaceTimeout)
	s.requireOneEpoch()
	s.waitConfigMapExists("during")
}

// A master that returns with an empty disk is a new node. It joins as a worker and is promoted to replace its former
// identity.
func TestLongReplacement_WipedMasterReplacesItself(t *testing.T) {
	t.Parallel()
	config := fastReplaceConfig(t)
	config.MinimumNodes = 3
	s := startCluster(t, 3, 3, config)
	before := s.assignments()
	wiped := s.byRole()["master/ha"][0]
	via := s.byRole()["master/clusterinit"][0]
	s.createConfigMap("before")

	require.NoError(t, s.Wipe(t.Context(), wiped))
	require.NoError(t, s.Start(t.Context(), wiped))
	s.waitRows(replaceTimeout, "it is a master",
		func(row lab.NodeStatus) bool { return row.Role == "master/ha" && row.Ready }, wiped)
	s.waitEtcdMembers(shortTimeout, via, s.others(via, wiped)[0], wiped)
	after := s.assignments()
	require.NotEqual(t, before[wiped].ID, after[wiped].ID)
	require.NotEqual(t, before[wiped].Address, after[wiped].Address, "an address is never given twice")
	s.requireOneEpoch()
	s.waitConfigMapExists("before")
}
