package site

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles"
)

// fastReplaceConfig is fourNodeHAConfig with a short replace_after.
func fastReplaceConfig(t *testing.T) cloudConfig {
	t.Helper()
	config := fourNodeHAConfig(t)
	config.ReplaceAfter = 20 * time.Second
	return config
}

// waitEtcdSize waits until the etcd of a master has that many members, and returns
// their IDs by name.
func (s *testSite) waitEtcdSize(timeout time.Duration, master string, members int) map[string]string {
	s.t.Helper()
	var ids map[string]string
	s.eventually(timeout, fmt.Sprintf("%d members of etcd", members), func() error {
		var err error
		if ids, err = s.etcdMembers(master); err != nil {
			return err
		}
		if len(ids) != members {
			return fmt.Errorf("they are %v", ids)
		}
		return nil
	})
	return ids
}

// A site of three masters and a worker loses a master, and the worker is promoted. The lost master returns, learns of
// its demotion before starting K3s, wipes, and becomes a worker.
func TestLongReplacement_LostMasterReturnsAsWorker(t *testing.T) {
	t.Parallel()
	s := startSite(t, 4, fastReplaceConfig(t), withRealPods)
	s.waitReady(readyTimeout)
	s.waitFormed(readyTimeout, "n1")
	before := s.assignments()
	worker := s.byRole()["worker"][0]
	lost := s.byRole()["master/ha"][0]
	others := s.others(lost)
	etcdBefore := s.waitEtcdSize(shortTimeout, s.byRole()["master/clusterinit"][0], 3)

	s.cutPower(lost)
	s.waitRows(replaceTimeout, "the worker became a master",
		func(row lab.NodeStatus) bool { return row.Role == "master/ha" }, worker)
	s.waitReady(replaceTimeout, others...)
	etcdAfter := s.waitEtcdSize(shortTimeout, worker, 3)
	kept := 0
	for name, id := range etcdAfter {
		if etcdBefore[name] == id {
			kept++
		}
	}
	require.Equal(t, 2, kept, "the two that lived stayed members: %v, then %v", etcdBefore, etcdAfter)
	s.eventually(shortTimeout, "the voters are the masters", func() error {
		status, err := s.status(worker)
		if err != nil {
			return err
		}
		if len(status.Voters) != 3 || slices.Contains(status.Voters, before[lost].ID) {
			return fmt.Errorf("they are %v", status.Voters)
		}
		return nil
	})

	require.NoError(t, s.Start(t.Context(), lost))
	s.waitRows(replaceTimeout, "it is a worker, and Ready",
		func(row lab.NodeStatus) bool { return row.Role == "worker" && row.Ready }, lost)
	s.waitKubeReady(replaceTimeout)
	require.Equal(t, before[lost].Address, s.assignments()[lost].Address, "an address is its node's own")
	require.Equal(t, before[lost].ID, s.assignments()[lost].ID)
	require.Len(t, s.etcdMemberIDs(worker), 3, "it did not join etcd again")
	s.requireOneEpoch()
	require.Contains(t, s.agentLog(lost), "Kubernetes data wiped")
	s.waitPodConnectivity()
	s.waitPoliciesEnforced()
}

// A master lost before the control plane has formed is replaced after the grace period, and the site forms.
func TestLongReplacement_WorksBeforeControlPlaneForms(t *testing.T) {
	t.Parallel()
	s := startSite(t, 4, fastReplaceConfig(t))
	s.waitRows(formTimeout, "roles", func(row lab.NodeStatus) bool { return row.Role != "" })
	lost := s.byRole()["master/ha"][0]
	worker := s.byRole()["worker"][0]
	s.cutPower(lost)
	s.waitRows(readyTimeout, "the worker became a master",
		func(row lab.NodeStatus) bool { return row.Role == "master/ha" }, worker)
	s.waitReady(readyTimeout, s.others(lost)...)
	s.waitFormed(shortTimeout, worker)
	s.waitEtcdSize(shortTimeout, worker, 3)
}

// installK3s gives a running node the K3s binary, like a delayed download.
func (s *testSite) installK3s(name string) {
	s.t.Helper()
	dir := filepath.Join(s.NodeDir(name), "usr-local", "bin")
	require.NoError(s.t, os.MkdirAll(dir, 0o755))
	require.NoError(s.t, exec.CommandContext(s.t.Context(), "cp", binaries.k3s, filepath.Join(dir, "k3s.part")).Run())
	require.NoError(s.t, durable.Sync(filepath.Join(dir, "k3s.part")))
	require.NoError(s.t, durable.Rename(filepath.Join(dir, "k3s.part"), filepath.Join(dir, "k3s")))
}

// etcd has two members, and the second dies before the third joins, which blocks writes and joins. The first member
// continues alone, the third joins, and the second wipes its data and rejoins when it returns. The first member also
// loses power in between, after which its etcd cannot even list its members.
func TestLongFormation_SurvivesLossOfSecondEtcdMember(t *testing.T) {
	t.Parallel()
	config := haConfig(t, 3)
	config.ReplaceAfter = 20 * time.Second
	s := startSite(t, 3, config, withoutK3sBinary)
	s.waitRows(formTimeout, "roles", func(row lab.NodeStatus) bool { return row.Role != "" })
	before := s.assignments()
	first, lost, third := s.byRole()["master/clusterinit"][0], s.byRole()["master/ha"][0], s.byRole()["master/ha"][1]
	s.installK3s(first)
	s.waitReady(readyTimeout, first)
	s.installK3s(lost)
	s.waitReady(readyTimeout, lost)
	s.waitEtcdSize(shortTimeout, first, 2)
	s.eventually(shortTimeout, "the first knows that they are two", func() error {
		var record struct {
			Members []struct {
				Learner bool
			}
		}
		text, err := os.ReadFile(s.stateFile(first, "etcd.json"))
		if err == nil {
			err = json.Unmarshal(text, &record)
		}
		if err == nil && (len(record.Members) != 2 || record.Members[0].Learner || record.Members[1].Learner) {
			err = fmt.Errorf("it knows %+v", record.Members)
		}
		return err
	})

	s.cutPower(lost)
	s.cutPower(first)
	require.NoError(t, s.Start(t.Context(), first))
	s.installK3s(third)
	s.waitReady(replaceTimeout, first, third)
	s.waitEtcdSize(shortTimeout, third, 2)
	require.Contains(t, s.agentLog(first), "etcd reset to a single member")
	require.NotContains(t, s.agentLog(third), "etcd reset to a single member")

	require.NoError(t, s.Start(t.Context(), lost))
	s.waitReady(replaceTimeout)
	s.waitFormed(shortTimeout, first)
	s.waitEtcdSize(shortTimeout, first, 3)
	s.waitKubeReady(shortTimeout)
	s.requireOneEpoch()
	for name, previous := range before {
		require.Equal(t, previous, s.assignments()[name], "%s is what it was", name)
	}
	require.Contains(t, s.agentLog(lost), "Kubernetes data wiped")
}

// With dynamic_roles: false, a lost master is only reported until an admin replaces or removes it. Operations that
// would lose quorum are refused.
func TestLongReplacement_IsManualWithoutDynamicRoles(t *testing.T) {
	t.Parallel()
	config := fourNodeHAConfig(t)
	config.NoK3s, config.NoDynamicRoles, config.ReplaceAfter = true, true, 2*time.Second
	s := startSite(t, 4, config)
	s.waitReady(formTimeout)
	before := s.assignments()
	masters, worker := s.masters(), s.byRole()["worker"][0]
	lost, via, third := masters[0], masters[1], masters[2]
	s.cutPower(lost)
	s.waitCondition(shortTimeout, s.coordinator(), condition.ReplacementManual, before[lost].Hostname)
	require.EqualValues(t, "worker", s.rows()[worker].Role)

	require.Contains(t, s.requireExit(4, third, "muster", "node", "leave", "--yes"), "not a quorum")
	require.Contains(t, s.requireExit(4, via, "muster", "node", "revoke", before[third].Hostname, "--yes"),
		"without "+before[third].Hostname+", quorum requires 2 of 2 masters (online: 1)")
	require.Contains(t, s.requireExit(4, worker, "muster", "node", "replace", before[lost].Hostname, "--yes"), "not a master")
	require.Contains(t, s.requireExit(4, via, "muster", "node", "replace", before[worker].Hostname),
		condition.NotMaster.New("role", roles.Worker).String())
	s.requireExit(2, via, "muster", "node", "remove", "nobody")
	plan := s.run(via, "muster", "node", "replace", before[lost].Hostname, "--dry-run")
	require.Contains(t, plan, before[worker].Hostname+" is promoted to master")
	require.Contains(t, s.requireExit(2, via, "muster", "node", "replace", before[lost].Hostname), "--yes")
	require.EqualValues(t, "worker", s.rows()[worker].Role, "a plan changes nothing")

	s.run(via, "muster", "node", "replace", before[lost].Hostname, "--yes")
	s.waitRows(shortTimeout, "the worker is a master",
		func(row lab.NodeStatus) bool { return row.Role == "master/ha" && row.Ready }, worker)
	s.eventually(shortTimeout, "three voters again", func() error {
		status, err := s.status(worker)
		if err == nil && (len(status.Voters) != 3 || slices.Contains(status.Voters, before[lost].ID)) {
			err = fmt.Errorf("they are %v", status.Voters)
		}
		return err
	})
	require.NoError(t, s.Start(t.Context(), lost))
	s.waitRows(shortTimeout, "it works", func(row lab.NodeStatus) bool { return row.Role == "worker" && row.Ready }, lost)
	require.Equal(t, before[lost].Address, s.assignments()[lost].Address)

	s.cutPower(lost)
	var removed struct{ State string }
	require.NoError(t, json.Unmarshal(
		[]byte(s.run(via, "muster", "node", "remove", before[lost].Hostname, "--yes", "-o", "json")), &removed))
	require.Equal(t, "done", removed.State)
	require.NotContains(t, s.run(via, "muster", "nodes"), before[lost].Hostname)
	require.NoError(t, s.Start(t.Context(), lost))
	s.waitCondition(shortTimeout, lost, condition.NodeRemoved)
}

// The coordinator leaves the site. It transfers leadership first, and nothing is lost.
func TestCoordinator_LeavesSiteOnRequest(t *testing.T) {
	t.Parallel()
	config := fourNodeHAConfig(t)
	config.NoK3s = true
	s := startSite(t, 4, config)
	s.waitReady(formTimeout)
	before := s.assignments()
	worker := s.byRole()["worker"][0]
	leaver := s.coordinator()
	require.Contains(t, s.run(leaver, "muster", "node", "leave", "--yes"), "leave completed")
	s.waitCondition(shortTimeout, leaver, condition.NodeRemoved)
	s.waitRows(shortTimeout, "the worker took its place",
		func(row lab.NodeStatus) bool { return row.Role.IsMaster() && row.Ready }, worker)
	s.eventually(shortTimeout, "three voters without it", func() error {
		status, err := s.status(worker)
		if err == nil &&
			(len(status.Voters) != 3 || slices.Contains(status.Voters, before[leaver].ID) || !status.Quorum) {
			err = fmt.Errorf("they are %v", status.Voters)
		}
		return err
	})

	// The node has left the site, but still knows the masters' secrets.
	via := s.others(leaver, worker)[0]
	for range 2 { // it can be repeated
		require.Contains(t, s.run(via, "muster", "node", "revoke", before[leaver].ID, "--yes"), "muster1-")
	}
	s.waitWhy(shortTimeout, leaver, "was revoked")

	// Without etcd, another master can revoke a master immediately.
	victim := s.others(leaver, worker, via)[0]
	require.Contains(t, s.requireExit(4, victim, "muster", "node", "revoke", before[victim].Hostname, "--yes"),
		"cannot revoke itself")
	s.run(via, "muster", "node", "revoke", before[victim].Hostname, "--yes")
	s.waitWhy(shortTimeout, victim, "was revoked")
	for _, name := range []string{via, worker} {
		s.requireUnlisted(name, before[victim].ID)
	}
}
