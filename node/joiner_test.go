package node

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/rescue"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

func TestAgent_StartsNoNewSiteAfterLosingItsLedger(t *testing.T) {
	t.Parallel()
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1))
	a.start()
	a.waitUntil("running", func() bool { return a.phase().Phase == api.PhaseRunning })
	a.stop()
	require.NoError(t, os.RemoveAll(filepath.Join(a.opts.StateDir, "ledger")))
	a.start()
	a.waitUntil("the loss is reported", func() bool { return a.has(condition.LedgerLost) })
	require.Empty(t, a.status().Site)
}

func TestAgent_AdmitsApprovedSpareWithReplacedToken(t *testing.T) {
	t.Parallel()
	first := testToken(t)
	master := newTestAgent(t, "master", loopbackConfig(first, "", 1))
	master.start()
	master.waitUntil("running", func() bool { return master.phase().Phase == api.PhaseRunning })
	rotate := func() {
		next := master.host.Networks().Epoch + 1
		require.NoError(t, do(master.client(), api.RotateToken, nil))
		master.waitUntil("rotated", func() bool { return master.host.Networks().Epoch == next })
	}
	approve := func(id peer.ID) api.Approval {
		result, err := api.Call(t.Context(), master.client(), api.ApproveNode, api.ApprovalRequest{ID: id.String(), Hours: 1})
		require.NoError(t, err)
		return result
	}
	rotate()
	spare := newTestAgent(t, "spare", loopbackConfig(first, master.bootstrap(), 2))
	spare.start()
	spare.waitUntil("refused", func() bool { return spare.has(condition.TokenReplaced) })
	approve(spare.identity.ID())
	spare.waitUntil("it has joined, and has the current token", func() bool {
		return spare.phase().Phase == api.PhaseRunning && spare.tokens.Tokens().Current == master.tokens.Tokens().Current
	})

	other := identitytest.PeerID(t, 1)
	for range token.MaxPreviousNetworks {
		require.Zero(t, approve(other).MaxTokenAge)
		rotate()
		require.False(t, master.isApproved(other), "a rotation locks out a machine that was approved before")
	}
	require.Equal(t, token.MaxPreviousNetworks, approve(other).MaxTokenAge)
}

func TestAgent_AdmitsOnlyItsLastUsersWithoutLedger(t *testing.T) {
	t.Parallel()
	shared := testToken(t)
	master := newTestAgent(t, "master", loopbackConfig(shared, "", 1))
	master.start()
	master.waitUntil("running", func() bool { return master.phase().Phase == api.PhaseRunning })
	removed, current := site.NodeID(identitytest.PeerID(t, 1)), site.NodeID(identitytest.PeerID(t, 2))
	users := fmt.Sprintf("  users: [{name: removed, role: admin, key: %s}]\n", removed)
	worker := newTestAgent(t, "worker", loopbackConfig(shared, master.bootstrap(), 2)+users)
	worker.opts.OEMDir = t.TempDir()
	worker.start()
	worker.waitUntil("running", func() bool { return worker.phase().Phase == api.PhaseRunning })
	master.stop()
	path := rescue.Path(worker.opts.OEMDir)
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(t, durable.WriteJSON(path, rescue.File{Version: 1, Users: map[roles.NodeID]rescue.User{current: {}}}))

	for _, c := range []struct {
		lost string
		want condition.Code
	}{{"ledger/replica.log", condition.LedgerRebuilding}, {"ledger", condition.LedgerLost}} {
		worker.stop()
		require.NoError(t, os.RemoveAll(filepath.Join(worker.opts.StateDir, c.lost)))
		worker.start()
		worker.waitUntil(string(c.want), func() bool { return worker.has(c.want) })
		for _, id := range []roles.NodeID{removed, current} {
			_, isUser := worker.LookupUser(id)
			require.Equal(t, id == current, isUser, c.want)
		}
	}
}
