package scenario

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
	"github.com/muster-edge/muster/deploy/lab"
)

// What operators and outages do to sites with Kubernetes.

// waitEtcdMembers waits until the members of etcd are these nodes and no others.
func (s *testSite) waitEtcdMembers(timeout time.Duration, names ...string) {
	s.t.Helper()
	var want []string
	for _, name := range names {
		want = append(want, generatedName(s.id(name)))
	}
	slices.Sort(want)
	s.eventually(timeout, fmt.Sprintf("the members of etcd are %v", names), func() error {
		members, err := s.etcdMembers(names[0])
		if err != nil {
			return err
		}
		var have []string
		for name := range members { // HOSTNAME-RANDOM; nothing while one joins
			have = append(have, name[:max(0, strings.LastIndex(name, "-"))])
		}
		slices.Sort(have)
		if !slices.Equal(want, have) {
			return fmt.Errorf("they are %v, not %v", have, want)
		}
		return nil
	})
}

// startCluster is a site whose masters have all been Ready together.
func startCluster(t *testing.T, nodes, masters int, config cloudConfig) *testSite {
	t.Helper()
	s := startSite(t, nodes, config)
	s.waitConverged(readyTimeout, masters, true)
	s.waitFormed(shortTimeout, "n1")
	return s
}

// configMap has kubectl create or get one, on whichever master answers.
func (s *testSite) configMap(verb, name string) error {
	return s.Kubectl(s.t.Context(), lab.Command{Args: []string{verb, "configmap", name}})
}

// createConfigMap puts something into Kubernetes, and stored looks for it.
func (s *testSite) createConfigMap(name string) {
	s.t.Helper()
	s.eventually(readyTimeout, "Kubernetes stores "+name, func() error {
		if s.configMap("create", name) == nil {
			return nil
		}
		return s.configMap("get", name) // it may be there though its answer was lost
	})
}

func (s *testSite) waitConfigMapExists(name string) {
	s.t.Helper()
	s.eventually(readyTimeout, "Kubernetes has "+name, func() error { return s.configMap("get", name) })
}

// A live master's place is given to a worker, the former master is removed, and then it turns out that it was stolen.
func TestLongAnOperatorReplacesRemovesAndRevokesNodesOfACluster(t *testing.T) {
	t.Parallel()
	s := startCluster(t, 4, 3, fourNodeHAConfig(t))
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

	// Another live master goes, and the one that was replaced has a place again.
	gone := s.others(via, worker, old)[0]
	require.Contains(t, s.requireExit(4, via, "muster", "node", "revoke", before[gone].Hostname, "--yes"),
		"takes it out of etcd first")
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

// A master's agent is dead for much longer than replace_after, and its etcd lives: gossip alone takes no
// place away (history S13).
func TestLongS13AMasterWhoseAgentAloneIsDeadKeepsItsPlace(t *testing.T) {
	t.Parallel()
	config := fastReplaceConfig(t)
	// In the lab the agent carries the VPN: off it etcd is reached without the agent.
	config.VPN = map[string]any{"create": true, "use": false}
	s := startCluster(t, 4, 3, config)
	before := s.assignments()
	victim := s.byRole()["master/ha"][0]
	masters, k3s := s.masters(), s.k3sProcesses(s.rows()[victim])
	other := s.byRole()["master/clusterinit"][0]

	down := s.killAgent(victim)
	s.waitSeenDead(other, victim)
	s.waitCondition(shortTimeout, s.coordinator(), condition.EtcdMemberReachable, before[victim].Hostname)
	hold(t, 4*config.ReplaceAfter-time.Since(down.since))
	for _, name := range s.others(victim) {
		require.Equal(t, before[name], s.assignments()[name], name)
	}
	s.waitEtcdMembers(shortTimeout, masters...)

	require.NoError(t, s.Start(t.Context(), victim))
	s.waitReady(readyTimeout)
	require.Equal(t, before, s.assignments())
	require.Equal(t, k3s, s.k3sProcesses(s.rows()[victim]), "its K3s ran all the time")
	s.requireOneEpoch()
}

// Off the VPN etcd knows a master by its address of the LAN. One that gets another says so, goes on when it has the old
// one back, and begins anew when an operator gives its place away (history S19).
func TestLongS19AMasterWithANewAddressOnTheLANSaysSo(t *testing.T) {
	t.Parallel()
	config := fourNodeHAConfig(t)
	config.VPN = map[string]any{"create": true, "use": false}
	s := startCluster(t, 4, 3, config)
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
	s.createConfigMap("meanwhile") // the others go on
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

// Five masters are cut into two and three: the larger side stores and decides, and afterwards they are one cluster
// again. Then three are lost for good, and the site is recovered with two in reach: one goes on with what it has, the
// other begins anew beside it.
func TestLongACutThroughFiveMastersAndTheLossOfThree(t *testing.T) {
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
		out, err := s.Exec(t.Context(), small[0], "muster", "ledger", "recover")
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

	// They give way and wipe, and there are nodes for all five places again.
	require.NoError(t, s.Start(t.Context(), large...))
	s.waitEtcdMembers(3*replaceTimeout, s.names()...)
	s.waitReady(replaceTimeout)
	s.waitKubeReady(replaceTimeout)
	s.requireOneEpoch()
	s.waitConfigMapExists("during")
}

// A master comes back with an empty disk: it is another node, a worker, and takes the place that the master
// which it was has left.
func TestLongAMasterThatLostItsDiskIsAnotherNodeAndTakesItsOwnPlace(t *testing.T) {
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
