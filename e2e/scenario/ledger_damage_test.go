package scenario

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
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

func (s *testSite) waitBothMastersCurrent() {
	s.t.Helper()
	for _, name := range s.names() {
		s.waitFaultTolerance(name, func(t api.FaultTolerance) bool { return t.Expendable != "" })
	}
}

// One of the two also stores the tiebreaker's vote, which it can serve only once it has the ledger again.
func TestLongLedgerDamage_EitherOfTwoMastersRejoins(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Masters, config.NoK3s = 1, true
	s := startSite(t, 2, config)
	s.waitReady(formTimeout)
	s.waitBothMastersCurrent()
	for _, name := range s.names() {
		require.NoError(t, s.Kill(t.Context(), name))
		s.emptyLedgerFiles(name, "raft/*.wal", "replica.log", "ledger.json")
		require.NoError(t, s.Start(t.Context(), name))
		s.requireCommit(name, "after-"+name)
		s.waitBothMastersCurrent()
	}
}

// etcd still has its quorum, which must not block the remedy.
func TestLongLedgerDamage_RecoveryKeepsClusterAfterAllLogsAreLost(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.Masters = 1
	s := startCluster(t, 2, 2, config)
	s.waitBothMastersCurrent()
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
	s.waitBothMastersCurrent()
	s.waitConfigMapExists("without-ledger")
}
