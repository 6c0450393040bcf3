package site

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

// emptyLedgerFiles empties the files of a node's ledger that match the patterns. The node must be off.
func (s *testSite) emptyLedgerFiles(name string, patterns ...string) {
	s.t.Helper()
	for _, pattern := range patterns {
		paths, err := filepath.Glob(s.stateFile(name, "ledger", pattern))
		require.NoError(s.t, err)
		require.NotEmpty(s.t, paths, pattern)
		for _, path := range paths {
			require.NoError(s.t, os.Truncate(path, 0))
		}
	}
}

func TestLongLedgerDamage_EitherOfTwoMastersRejoins(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s = true
	s := startTwoMasters(t, 2, config)
	s.waitReady(formTimeout)
	s.waitTiebreaker("n1", "n2")
	for _, name := range s.names() {
		require.NoError(t, s.Kill(t.Context(), name))
		s.emptyLedgerFiles(name, "raft/*.wal", "replica.log", "ledger.json")
		require.NoError(t, s.Start(t.Context(), name))
		s.requireCommit(name, "after-"+name)
		s.waitTiebreaker("n1", "n2")
	}
}

// etcd still has its quorum, which must not block the remedy.
func TestLongLedgerDamage_RecoveryKeepsClusterAfterAllLogsAreLost(t *testing.T) {
	t.Parallel()
	s := startFormed(t, twoMasters)
	s.waitTiebreaker("n1", "n2")
	for _, name := range s.names() {
		require.NoError(t, s.Kill(t.Context(), name))
		s.emptyLedgerFiles(name, "raft/*.wal")
	}
	for _, name := range s.names() {
		require.NoError(t, s.Start(t.Context(), name))
	}
	s.createConfigMap("without-ledger")
	s.waitCondition(shortTimeout, "n1", condition.LedgerVoteMissing)
	t.Log(s.why("n1"))
	s.run("n1", "muster", "site", "recover", "--yes")
	s.requireCommit("n2", "recovered")
	s.waitReady(readyTimeout)
	s.waitTiebreaker("n1", "n2")
	s.waitConfigMapExists("without-ledger")
}
