package site

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

// stepsBeforeRoles select the node to kill by reading the nodes' disks and logs. The time between electing a
// coordinator and assigning roles is too brief to observe through the API.
var stepsBeforeRoles = map[string]func(s *testSite, name string) bool{
	"the coordinator": func(s *testSite, name string) bool { return s.hasLogged(name, "elected coordinator") },
	// The initial master with the lowest ID initialises the cluster, provided that all initial masters have enrolled by
	// then.
	"the init master": func(s *testSite, name string) bool {
		founded := s.founding(name).Founded
		return founded != nil && slices.Min(founded.Genesis.Masters) == s.id(name)
	},
}

func TestCrash_BeforeRolesStillConverges(t *testing.T) {
	t.Parallel()
	for name, step := range stepsBeforeRoles {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := fourNodeHAConfig(t)
			config.NoK3s = true
			s := startSite(t, 4, config)
			cut := s.killFirst(name, step)
			s.waitReportedDown(cut.node)
			s.endOutage(cut)
			s.waitConverged(formTimeout, 3, false)
		})
	}
}

// stepsBeforeK3s are states of the init master before other nodes may join its cluster. Either it only knows its role,
// or it has started a cluster that is not yet recorded in the ledger and whose etcd has a partial log that it cannot
// resume (etcd#12578).
var stepsBeforeK3s = []struct {
	name string
	step func(s *testSite, name string) bool
	kill func(s *testSite, name string) outage
}{
	{"the init master's agent, with its role known", (*testSite).isInitMaster, (*testSite).killAgent},
	{"the init master, with its etcd begun", (*testSite).hasEtcdLog, (*testSite).cutPower},
}

func TestLongCrash_BetweenRolesAndK3sStillConverges(t *testing.T) {
	t.Parallel()
	for _, c := range stepsBeforeK3s {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := startSite(t, 4, fourNodeHAConfig(t))
			down := c.kill(s, s.waitFirst(c.name, c.step))
			s.requireNoCA(down.node)
			s.waitReportedDown(down.node)
			s.endOutage(down)
			s.waitConverged(readyTimeout, 3, true)
		})
	}
}

// A joining master becomes an etcd member before it has received any of the log.
func TestLongCrash_DuringEtcdJoinStillConverges(t *testing.T) {
	t.Parallel()
	s := startSite(t, 4, fourNodeHAConfig(t))
	init := s.waitFirst("the init master", (*testSite).isInitMaster)
	s.endOutage(s.cutPower(s.waitFirst("another master's etcd has begun", func(s *testSite, name string) bool {
		return name != init && s.hasEtcdLog(name)
	})))
	outcome := s.waitConverged(readyTimeout, 3, true)
	require.Len(t, s.etcdMemberIDs(s.nodeWith(outcome.Epoch.Init)), 3)
}

// A master that has the cluster's CA but has not joined etcd must not create its own datastore if it boots before the
// others.
func TestLongCrash_MasterWithCAButNoDataWaitsForCluster(t *testing.T) {
	t.Parallel()
	s := startSite(t, 4, fourNodeHAConfig(t))
	init := s.waitFirst("the init master", (*testSite).isInitMaster)
	for _, name := range s.others(init) { // block etcd's client port until the power cut
		s.run(name, "ip", "rule", "add", "pref", "100", "ipproto", "tcp", "dport", "2379", "prohibit")
	}
	joiner := s.waitFirst("another master has the CA", func(s *testSite, name string) bool {
		return name != init && s.hasClusterCA(name)
	})
	s.persistClusterCA(joiner)
	require.NoError(t, s.Kill(t.Context(), s.names()...))
	require.True(t, s.hasClusterCA(joiner))
	require.False(t, s.hasEtcdLog(joiner))
	require.NoError(t, s.Start(t.Context(), s.others(init)...))
	s.waitCondition(shortTimeout, joiner, condition.APIServerPending)
	require.NoError(t, s.Start(t.Context(), init))
	outcome := s.waitConverged(readyTimeout, 3, true)
	require.Len(t, s.etcdMemberIDs(s.nodeWith(outcome.Epoch.Init)), 3)
}

// An init master that is offline for a minute before its cluster is committed is replaced. Its data must not become a
// second cluster, and the worker is promoted.
func TestLongCrash_LateInitMasterWipesAndRejoins(t *testing.T) {
	t.Parallel()
	s := startSite(t, 4, fourNodeHAConfig(t))
	late := s.waitFirst("K3s made its CA", (*testSite).hasClusterCA)
	s.persistClusterCA(late)
	s.cutPower(late)
	s.requireNoCA(late)
	abandoned := s.clusterCA(late)
	require.NotEmpty(t, abandoned)
	s.eventually(readyTimeout, "three masters without it", func() error {
		if masters := s.masters(); len(masters) != 3 || slices.Contains(masters, late) {
			return fmt.Errorf("they are %v", masters)
		}
		return nil
	})
	s.waitReady(readyTimeout, s.others(late)...)
	require.NoError(t, s.Start(t.Context(), late))
	s.waitReady(readyTimeout)

	cluster := s.requireOneEpoch()
	require.Equal(t, 2, cluster.N)
	require.NotEqual(t, s.id(late), cluster.Init)
	require.NotEqual(t, abandoned, cluster.CAHash)
	require.EqualValues(t, "worker", s.rows()[late].Role)
	require.Len(t, s.etcdMemberIDs(s.nodeWith(cluster.Init)), 3)
	s.waitKubeReady(readyTimeout)
}

func TestLongCrash_AfterReadyChangesNothing(t *testing.T) {
	t.Parallel()
	s := startFormed(t, threeMastersAndWorker)
	before := s.waitConverged(readyTimeout, 3, true)
	members := s.etcdMemberIDs(s.nodeWith(before.Epoch.Init))
	require.Len(t, members, 3)

	for _, c := range []struct {
		name   string
		victim func() string
		kill   func(string) outage
	}{
		{"the coordinator", s.coordinator, s.cutPower},
		{"the init master", func() string { return s.nodeWith(before.Epoch.Init) }, s.cutPower},
		{"the coordinator's agent", s.coordinator, s.killAgent},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := &testSite{Lab: s.Lab, t: t}
			victim := c.victim()
			down := c.kill(victim)
			s.waitReportedDown(victim)
			s.endOutage(down)
			require.Equal(t, before, s.waitConverged(readyTimeout, 3, true))
			require.Equal(t, members, s.etcdMemberIDs(s.nodeWith(before.Epoch.Init)))
		})
	}

	t.Run("the coordinator freezes for a moment", func(t *testing.T) {
		s := &testSite{Lab: s.Lab, t: t}
		s.freezeCoordinator(before)
	})
}

// isInitMaster reports whether a node has started as the init master, based on logs. Which of the initial masters
// gets that role depends on the order in which they enrolled.
func (s *testSite) isInitMaster(name string) bool {
	if !s.hasLogged(name, "phase=installing") {
		return false
	}
	const decided = ": initialises cluster epoch 1"
	id := s.id(name)
	short := id[len(id)-8:]
	return slices.ContainsFunc(s.names(), func(coordinator string) bool { // by hostname, or by ID before it has one
		return s.hasLogged(coordinator, s.rows()[name].Hostname+decided) ||
			s.hasLogged(coordinator, short+")"+decided)
	})
}

// hasClusterCA reports whether a node's K3s has a cluster CA.
func (s *testSite) hasClusterCA(name string) bool { return s.clusterCA(name) != "" }

// persistClusterCA makes a node's new CA survive a power cut. K3s does not sync it.
func (s *testSite) persistClusterCA(name string) {
	s.t.Helper()
	_, err := s.SyncDisk(s.t.Context(), name)
	require.NoError(s.t, err)
}

// hasEtcdLog reports whether a node's etcd has created its write-ahead log.
func (s *testSite) hasEtcdLog(name string) bool {
	_, err := os.Stat(filepath.Join(s.NodeDir(name), "var-lib-rancher", "k3s", "server", "db", "etcd", "member", "wal"))
	return err == nil
}

// requireNoCA asserts that no other node's ledger has a cluster CA hash.
func (s *testSite) requireNoCA(dead string) {
	s.t.Helper()
	for _, name := range s.others(dead) {
		rows, err := s.ledger(name, "epoch")
		require.NoError(s.t, err)
		for _, row := range rows {
			require.NotContains(s.t, string(row.Value), "ca_hash",
				"on %s: the kill came too late to mean anything", name)
		}
	}
}
