package node

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// TestReboot_UnderLeaseKeepsMasterRole requests a reboot on three masters and a worker at once. A rebooting master
// must keep its role even if it is offline for longer than replace_after.
func TestReboot_UnderLeaseKeepsMasterRole(t *testing.T) {
	systemtest.Slow(t)
	t.Parallel()
	token := testToken(t)
	ha := "  replace_after: 2s\n  auto: {enable: true, ha: {enable: true, master_nodes: 2}}\n"
	restarts := make(chan *testAgent, 4)
	var all []*testAgent
	bootstrap := ""
	for _, name := range []string{"n1", "n2", "n3", "n4"} {
		a := newTestAgent(t, name, loopbackConfig(token, bootstrap, 4)+ha)
		a.opts.Reboot = func(context.Context) error { restarts <- a; return nil }
		a.start()
		all = append(all, a)
		bootstrap = all[0].bootstrap()
	}
	settled := func(a *testAgent) {
		a.waitUntil("running", func() bool {
			return a.phase().Phase == api.PhaseRunning && a.status().Members == 4 && len(a.waitingFor()) == 0
		})
	}
	for _, a := range all {
		settled(a)
	}

	before := summarizeNodes(t, all[0])

	for _, a := range all {
		resp, err := api.Call(t.Context(), a.client(), api.Reboot, api.RebootRequest{})
		require.NoError(t, err)
		require.True(t, resp.Requested)
	}
	var order []*testAgent
	for range all {
		a := <-restarts
		require.NotContains(t, order, a)
		require.False(t, a.member.Load().ledger.IsLeader(), "a coordinator hands over before it restarts")
		order = append(order, a)
		a.stop()
		if len(order) == 1 {
			slowReboot(t, a, all)
		}
		require.Empty(t, restarts)
		require.NoError(t, os.Remove(filepath.Join(a.opts.RunDir, restart.StateFile)),
			"the run directory ends with the boot")
		a.start()
	}
	for _, a := range all {
		settled(a)
	}
	require.Empty(t, restarts)
	require.Equal(t, before, summarizeNodes(t, all[0]))

	// A master that goes offline without a lease is replaced.
	i := slices.IndexFunc(all, func(a *testAgent) bool { return a.status().Role.IsMaster() })
	lost, other := all[i], all[(i+1)%len(all)]
	lost.stop()
	other.waitUntil("the lost master's place is taken", func() bool {
		return summarizeNodes(t, other)[lost.identity.ID().String()].role == roles.Worker
	})
}

// slowReboot returns once all other nodes are waiting for the stopped agent, and have seen it offline for five seconds.
func slowReboot(t *testing.T, a *testAgent, all []*testAgent) {
	for _, other := range all {
		if other == a {
			continue
		}
		other.waitUntil("it waits for who is away", func() bool {
			now, _ := other.member.Load().watch.Snapshot()
			waiting, _ := other.conditions().Find(condition.WaitingForOfflineNode)
			return waiting.Args["node"] == a.identity.ID().String() &&
				now.Health(time.Now())[site.NodeID(a.identity.ID())].DeadFor > 5*time.Second
		})
	}
}

func TestReboot_NeedsNoLeaseWithoutSite(t *testing.T) {
	t.Parallel()
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 2))
	a.start()
	a.waitUntil("it looks for others", func() bool { return a.phase().Phase == api.PhaseSearching })
	resp, err := api.Call(t.Context(), a.client(), api.Reboot, api.RebootRequest{})
	require.NoError(t, err)
	require.False(t, resp.Requested)
	require.NoFileExists(t, filepath.Join(a.opts.RunDir, restart.StateFile))
}

func TestReboot_CannotBeCancelledOnceStarted(t *testing.T) {
	t.Parallel()
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1))
	rebooted := make(chan struct{}, 1)
	a.opts.Reboot = func(context.Context) error { rebooted <- struct{}{}; return nil }
	a.start()
	a.waitUntil("running", func() bool { return a.phase().Phase == api.PhaseRunning && len(a.waitingFor()) == 0 })

	_, err := api.Call(t.Context(), a.client(), api.Reboot, api.RebootRequest{})
	require.NoError(t, err)
	<-rebooted
	_, err = api.Call(t.Context(), a.client(), api.Reboot, api.RebootRequest{Cancel: true})
	var exit *api.ExitError
	require.ErrorAs(t, err, &exit)
	require.Equal(t, api.ExitRefused, exit.Code)
	a.waitUntil("it says so", func() bool { return a.has(condition.Rebooting) })
}

// A node that is unhealthy after a reboot is already treated as unavailable, and must not wait for its own lease.
func TestReboot_NeedsNoNewLeaseWhileNodeIsRecovering(t *testing.T) {
	t.Parallel()
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1))
	a.opts.Slots = trialSlots{} // stays on trial throughout this test
	rebooted := make(chan struct{}, 1)
	a.opts.Reboot = func(context.Context) error { rebooted <- struct{}{}; return nil }
	running := func() bool { return a.phase().Phase == api.PhaseRunning }
	a.start()
	a.waitUntil("running", running)
	resp, err := api.Call(t.Context(), a.client(), api.Reboot, api.RebootRequest{})
	require.NoError(t, err)
	require.True(t, resp.Requested)
	<-rebooted
	a.stop()
	require.NoError(t, os.Remove(filepath.Join(a.opts.RunDir, restart.StateFile)))

	a.start()
	a.waitUntil("running", running)
	resp, err = api.Call(t.Context(), a.client(), api.Reboot, api.RebootRequest{})
	require.NoError(t, err)
	require.False(t, resp.Requested)
	require.True(t, resp.Conditions.Has(condition.RestartRecovering))
}
