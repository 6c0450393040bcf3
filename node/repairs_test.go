package node

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/identity"
)

func TestAgent_RestoresIdentityAndAnnouncesEachRepairOnce(t *testing.T) {
	t.Parallel()
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1))
	a.start()
	isRunning := func() bool { return a.phase().Phase == api.PhaseRunning }
	a.waitUntil("running", isRunning)
	before := a.status()
	a.stop()
	require.NoError(t, os.Remove(filepath.Join(a.opts.StateDir, identity.File)))
	require.NoError(t, os.Truncate(filepath.Join(a.opts.StateDir, network.IDFile), 3))

	for range 2 {
		require.NoError(t, RestoreState(a.opts.StateDir))
		a.start()
		a.waitUntil("the report", func() bool { return isRunning() && a.status().Conditions.Has(condition.StateRepaired) })
		require.Equal(t, before.ID, a.status().ID)
		require.Equal(t, before.Site, a.status().Site)
		isOther := func(e api.Event) bool { return e.Kind != "state-corrupt" }
		require.Len(t, slices.DeleteFunc(a.events.list(), isOther), 2)
		a.stop()
	}
}
