package site

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

// recoveryPlan is the output of `muster site recover -o json`.
type recoveryPlan struct {
	Generation string   `json:"generation"`
	Lost       []string `json:"lost_masters"`
	Refused    []string `json:"blockers"`
	Done       bool     `json:"done"`
}

func (s *testSite) recoverLedger(name string, args ...string) recoveryPlan {
	s.t.Helper()
	var plan recoveryPlan
	out := s.run(name, append([]string{"muster", "site", "recover", "-o", "json"}, args...)...)
	require.NoError(s.t, json.Unmarshal([]byte(out), &plan), out)
	return plan
}

// A site of three masters and a worker loses two masters. The mesh and K3s keep running, but nothing commits. An admin
// recovers from the survivor, and later one lost master returns.
func TestLongQuorumLoss_IsReportedAndRecoveredFromSurvivor(t *testing.T) {
	t.Parallel()
	s := startFormed(t, threeMastersAndWorker)
	masters, worker := s.masters(), s.byRole()["worker"][0]
	survivor, lost := masters[0], masters[1:]
	before := s.assignments()
	require.Contains(t, s.requireExit(4, survivor, "muster", "site", "recover", "--yes"), "quorum")
	k3s := s.k3sProcesses(s.rows()[worker])
	for _, name := range lost {
		s.cutPower(name)
	}
	for _, name := range []string{survivor, worker} {
		s.waitCondition(shortTimeout, name, condition.QuorumLost, before[lost[0]].Hostname, before[lost[1]].Hostname,
			"muster site recover")
		status, err := s.status(name)
		require.NoError(t, err)
		require.False(t, status.Quorum, name)
	}
	s.run(worker, "ping", "-c", "1", "-w", "10", before[survivor].Address) // the mesh still works
	require.Equal(t, k3s, s.k3sProcesses(s.rows()[worker]), "so does K3s")
	require.Contains(t, s.requireExit(4, worker, "muster", "site", "recover", "--dry-run"), before[survivor].Hostname)

	// etcd takes longer to notice that it has lost quorum.
	s.eventually(shortTimeout, "a plan that nothing speaks against", func() error {
		out, err := s.Exec(t.Context(), survivor, "muster", "site", "recover", "--dry-run")
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	require.True(t, s.recoverLedger(survivor, "--yes").Done)
	s.requireCommitAmong([]string{survivor, worker}, survivor, "after")
	s.eventually(readyTimeout,
		"the worker's K3s started again, with nothing in mind that the survivor's etcd never had", func() error {
			if slices.Equal(k3s, s.k3sProcesses(s.rows()[worker])) {
				return errors.New("it did not")
			}
			return nil
		})
	s.waitReady(readyTimeout, survivor, worker)
	s.eventually(readyTimeout, "etcd is the survivor's alone", func() error {
		members, err := s.etcdMembers(survivor)
		if err == nil && len(members) != 1 {
			err = fmt.Errorf("%v", members)
		}
		return err
	})

	// One lost master returns, steps down and wipes its data. There are now enough nodes for three masters.
	returning := lost[0]
	require.NoError(t, s.Start(t.Context(), returning))
	all := []string{survivor, worker, returning}
	s.eventually(2*replaceTimeout, "three masters again", func() error {
		for _, name := range all {
			status, err := s.status(name)
			if err != nil {
				return err
			}
			if !status.Role.IsMaster() || status.Phase != "running" || !status.Quorum || len(status.Voters) != 3 {
				return fmt.Errorf("%s: %+v", name, status)
			}
		}
		return nil
	})
	s.waitEtcdMembers(shortTimeout, all...)
	require.Equal(t, s.clusterCA(survivor), s.clusterCA(returning), "it has joined the survivor's cluster")
	require.Equal(t, before[returning].Address, s.assignments()[returning].Address)
	s.requireCommitAmong(all, worker, "again")
}

// requireCommitAmong is like requireCommit for the given nodes only.
func (s *testSite) requireCommitAmong(names []string, via, record string) {
	s.t.Helper()
	s.eventually(shortTimeout, "a decision through "+via, func() error {
		_, err := s.Exec(s.t.Context(), via, "muster", "site", "dns", "set", record, "192.0.2.1")
		return err
	})
	s.eventually(shortTimeout, "every node has the decision", func() error {
		for _, name := range names {
			rows, err := s.ledger(name, "dns/"+record)
			if err != nil {
				return err
			}
			if len(rows) != 1 {
				return errors.New(name + " does not have it")
			}
		}
		return nil
	})
}
