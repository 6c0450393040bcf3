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

	"github.com/muster-edge/muster/deploy/lab"
)

// What operators and outages do to sites with Kubernetes.

// waitEtcdOf waits until the members of etcd are these nodes and no others.
func (s *testSite) waitEtcdOf(within time.Duration, names ...string) {
	s.t.Helper()
	var want []string
	for _, name := range names {
		want = append(want, generatedName(s.id(name)))
	}
	slices.Sort(want)
	s.eventually(within, fmt.Sprintf("the members of etcd are %v", names), func() error {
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

// cluster is a site whose masters have all been Ready together.
func cluster(t *testing.T, nodes, masters int, config cloudConfig) *testSite {
	t.Helper()
	s := site(t, nodes, config)
	s.undisturbed(readyTime, masters, true)
	s.formed(soonTime, "n1")
	return s
}

// configMap has kubectl create or get one, on whichever master answers.
func (s *testSite) configMap(verb, name string) error {
	return s.Kubectl(s.t.Context(), lab.Command{Args: []string{verb, "configmap", name}})
}

// store puts something into Kubernetes, and stored looks for it.
func (s *testSite) store(name string) {
	s.t.Helper()
	s.eventually(readyTime, "Kubernetes stores "+name, func() error {
		if s.configMap("create", name) == nil {
			return nil
		}
		return s.configMap("get", name) // it may be there though its answer was lost
	})
}

func (s *testSite) stored(name string) {
	s.t.Helper()
	s.eventually(readyTime, "Kubernetes has "+name, func() error { return s.configMap("get", name) })
}

// A live master's place is given to a worker, the former master is removed, and then it turns out that it was stolen.
func TestLongAnOperatorReplacesRemovesAndRevokesNodesOfACluster(t *testing.T) {
	t.Parallel()
	s := cluster(t, 4, 3, haSite(t))
	before := s.standings()
	worker, old := s.byRole()["worker"][0], s.byRole()["master/ha"][0]
	through := s.byRole()["master/clusterinit"][0]
	s.store("before")

	s.run(through, "muster", "node", "replace", before[old].Hostname, "--yes")
	s.waitRows(replaceTime, "the worker is a master",
		func(row lab.NodeStatus) bool { return row.Role == "master/ha" && row.Ready }, worker)
	s.waitRows(replaceTime, "the master is a worker",
		func(row lab.NodeStatus) bool { return row.Role == "worker" && row.Ready }, old)
	s.waitKubeReady(replaceTime)
	s.waitEtcdOf(soonTime, s.others(old)...)
	s.oneCluster()
	s.stored("before")

	// Another live master goes, and the one that was replaced has a place again.
	gone := s.others(through, worker, old)[0]
	require.Contains(t, s.refused(4, through, "muster", "node", "revoke", before[gone].Hostname, "--yes"),
		"takes it out of etcd first")
	s.run(through, "muster", "node", "remove", before[gone].Hostname, "--yes")
	s.waitWhy(soonTime, gone, "removed from the site")
	s.waitRows(replaceTime, "the former master is one again",
		func(row lab.NodeStatus) bool { return row.Role == "master/ha" && row.Ready }, old)
	s.waitEtcdOf(soonTime, s.others(gone)...)
	s.waitForgotten(before[gone].Hostname)
	require.Empty(t, s.k3sProcesses(s.rows()[gone]), "it runs nothing of the site")

	s.run(through, "muster", "node", "revoke", before[gone].ID, "--yes")
	s.waitWhy(soonTime, gone, "was revoked")
	s.waitReady(readyTime, s.others(gone)...)
	s.waitEtcdOf(soonTime, s.others(gone)...)
	s.stored("before")
}

// A master's agent is dead for much longer than replace_after, and its etcd lives: gossip alone takes no
// place away (history S13).
func TestLongS13AMasterWhoseAgentAloneIsDeadKeepsItsPlace(t *testing.T) {
	t.Parallel()
	config := replacingSite(t)
	// In the lab the agent carries the VPN: off it etcd is reached without the agent.
	config.VPN = map[string]any{"create": true, "use": false}
	s := cluster(t, 4, 3, config)
	before := s.standings()
	mute := s.byRole()["master/ha"][0]
	masters, k3s := s.masters(), s.k3sProcesses(s.rows()[mute])
	other := s.byRole()["master/clusterinit"][0]

	down := s.killAgent(mute)
	s.seesDead(other, mute)
	s.waitWhy(soonTime, s.coordinator(),
		before[mute].Hostname+": it is not replaced: etcd on another master still reaches it")
	hold(t, 4*config.ReplaceAfter-time.Since(down.since))
	for _, name := range s.others(mute) {
		require.Equal(t, before[name], s.standings()[name], name)
	}
	s.waitEtcdOf(soonTime, masters...)

	require.NoError(t, s.Start(t.Context(), mute))
	s.waitReady(readyTime)
	require.Equal(t, before, s.standings())
	require.Equal(t, k3s, s.k3sProcesses(s.rows()[mute]), "its K3s ran all the time")
	s.oneCluster()
}

// Off the VPN etcd knows a master by its address of the LAN. One that gets another says so, goes on when it has the old
// one back, and begins anew when an operator gives its place away (history S19).
func TestLongS19AMasterWithANewAddressOnTheLANSaysSo(t *testing.T) {
	t.Parallel()
	config := haSite(t)
	config.VPN = map[string]any{"create": true, "use": false}
	s := cluster(t, 4, 3, config)
	moved, through := s.byRole()["master/ha"][0], s.byRole()["master/clusterinit"][0]
	hostname := s.standings()[moved].Hostname
	lease, err := s.NodeAddr(moved)
	require.NoError(t, err)
	raw := lease.As4()
	raw[3] = 200
	other := netip.AddrFrom4(raw)
	raw[3] = 254
	router := netip.AddrFrom4(raw)
	s.eventually(soonTime, "it knows by which address it is known", func() error {
		note, err := os.ReadFile(s.stateFile(moved, "cluster.json"))
		if err == nil && !strings.Contains(string(note), lease.String()) {
			err = fmt.Errorf("%s", note)
		}
		return err
	})
	change := func(from, to netip.Addr) {
		s.run(moved, "ip", "address", "del", from.String()+"/16", "dev", "eth0")
		s.run(moved, "ip", "address", "add", to.String()+"/16", "dev", "eth0")
		s.run(moved, "ip", "route", "replace", "default", "via", router.String())
	}

	change(lease, other)
	s.waitWhy(soonTime, moved, lease.String(), other.String(), "muster node replace "+hostname)
	s.store("meanwhile") // the others go on
	change(other, lease)
	s.waitReady(readyTime)
	s.waitKubeReady(readyTime)

	change(lease, other)
	s.waitWhy(soonTime, moved, "muster node replace "+hostname)
	s.run(through, "muster", "node", "replace", hostname, "--yes", "--timeout", "0")
	s.waitRows(replaceTime, "it works where it is",
		func(row lab.NodeStatus) bool { return row.Role == "worker" && row.Ready }, moved)
	kube := s.waitKubeReady(replaceTime)
	require.Equal(t, other.String(), kube[hostname].InternalIP)
	s.waitEtcdOf(soonTime, s.others(moved)...)
	s.oneCluster()
}

// Five masters are cut into two and three: the larger side stores and decides, and afterwards they are one cluster
// again. Then three are lost for good, and the site is recovered with two in reach: one goes on with what it has, the
// other begins anew beside it.
func TestLongACutThroughFiveMastersAndTheLossOfThree(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Masters, config.MinimumNodes = 4, 5
	s := cluster(t, 5, 5, config)
	before := s.standings()
	small, large := []string{"n1", "n2"}, []string{"n3", "n4", "n5"}
	s.store("before")

	require.NoError(t, s.Partition(t.Context(), small, large))
	for _, name := range small {
		s.waitWhy(soonTime, name, "nothing can be decided")
	}
	s.decidesAmong(large, large[0], "during")
	s.eventually(readyTime, "the API of the larger side answers", func() error {
		_, err := s.Exec(t.Context(), large[0], "kubectl", "--kubeconfig", "/etc/rancher/k3s/k3s.yaml", "create",
			"configmap", "during")
		return err
	})
	require.NoError(t, s.Heal(t.Context()))
	s.undisturbed(readyTime, 5, true)
	require.Equal(t, before, s.standings())
	s.waitEtcdOf(soonTime, s.names()...)
	s.stored("during")

	for _, name := range large {
		s.cutPower(name)
	}
	for _, name := range small {
		s.waitWhy(soonTime, name, "nothing can be decided", "muster ledger recover")
	}
	s.eventually(readyTime, "a plan that nothing speaks against", func() error {
		out, err := s.Exec(t.Context(), small[0], "muster", "ledger", "recover")
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	require.True(t, s.recoverLedger(small[0], "--yes").Done)
	s.waitReady(replaceTime, small...)
	s.waitEtcdOf(replaceTime, small...)
	s.stored("before")
	s.stored("during")
	s.decidesAmong(small, small[1], "after")

	// They give way and wipe, and there are nodes for all five places again.
	require.NoError(t, s.Start(t.Context(), large...))
	s.waitEtcdOf(3*replaceTime, s.names()...)
	s.waitReady(replaceTime)
	s.waitKubeReady(replaceTime)
	s.oneCluster()
	s.stored("during")
}

// A master comes back with an empty disk: it is another node, a worker, and takes the place that the master
// which it was has left.
func TestLongAMasterThatLostItsDiskIsAnotherNodeAndTakesItsOwnPlace(t *testing.T) {
	t.Parallel()
	config := replacingSite(t)
	config.MinimumNodes = 3
	s := cluster(t, 3, 3, config)
	before := s.standings()
	wiped := s.byRole()["master/ha"][0]
	through := s.byRole()["master/clusterinit"][0]
	s.store("before")

	require.NoError(t, s.Wipe(t.Context(), wiped))
	require.NoError(t, s.Start(t.Context(), wiped))
	s.waitRows(replaceTime, "it is a master",
		func(row lab.NodeStatus) bool { return row.Role == "master/ha" && row.Ready }, wiped)
	s.waitEtcdOf(soonTime, through, s.others(through, wiped)[0], wiped)
	after := s.standings()
	require.NotEqual(t, before[wiped].ID, after[wiped].ID)
	require.NotEqual(t, before[wiped].Address, after[wiped].Address, "an address is never given twice")
	s.oneCluster()
	s.stored("before")
}
