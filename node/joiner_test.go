package node

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

func TestAgent_StartsNoNewSiteAfterLosingItsLedger(t *testing.T) {
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1))
	a.start()
	a.waitUntil("running", func() bool { return a.phase().Phase == api.PhaseRunning })
	a.stop()
	require.NoError(t, os.RemoveAll(filepath.Join(a.opts.StateDir, "ledger")))
	a.start()
	a.waitUntil("the loss is reported", func() bool { return a.has(condition.LedgerLost) })
	require.Empty(t, a.status().Site)
}
