package kubernetes

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

var changed = condition.K3sConfigChanged.New()

func TestK3sThatServesIsStoppedInItsTurnOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		time.Sleep(site.FactsSettleDelay)
		require.Empty(t, b.restart())
		require.Empty(t, b.k3s.specs, "it has nothing old")

		b.k3s.state.RestartReason = changed
		require.Equal(t, "K3s on this master restarts in its turn ("+changed.String()+
			"): the coordinator has to say that it may", b.restart())
		require.Equal(t, rollout.Lease{Fence: 1, Subject: rollout.K3sRestart()}, b.decide())
		require.Empty(t, b.k3s.specs)

		// What is replaced meanwhile comes first, but for what this restart may be the mending of.
		replaced := *b.Snapshot()
		replaced.State.Replacement = &roles.Replacement{Old: "a", Successor: "b", Step: roles.StepJoin}
		begun, waiting, err := b.own.acquireLease(t.Context(), &replaced)
		require.NoError(t, err)
		require.False(t, begun)
		require.Contains(t, waiting, "replacement of another master")
		replaced.State.Replacement.Successor = b.Snapshot().Self
		require.True(t, replaced.Rollout(time.Now()).Machines[0].Joining)

		// An agent that ends once the lease says that K3s restarts has not restarted it.
		begun, _, err = b.own.acquireLease(t.Context(), b.Snapshot())
		require.NoError(t, err)
		require.True(t, begun)
		b.own.trackStability()
		time.Sleep(k3sStableDelay)
		b.own.trackStability()
		require.Equal(t, rollout.Lease{Fence: 2, Subject: rollout.K3sRestart()}, b.decide(), "the turn is given back, for another one")
		require.Empty(t, b.restart(), "K3s restarts in the next turn")
		require.Equal(t, 1, b.k3s.restarts())
		require.Equal(t, rollout.Lease{Fence: 2, Subject: rollout.K3sRestart(), Started: true}, b.decide(),
			"the others wait until it has served for a while")
		time.Sleep(k3sStableDelay)
		require.Empty(t, b.restart())
		require.Zero(t, b.decide())
		require.Equal(t, 1, b.k3s.restarts(), "once")
	})
}

func TestWhatIsMissingBesideK3sKeepsItFromNoRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		time.Sleep(site.FactsSettleDelay)
		b.k3s.state.RestartReason, b.k3s.err = changed, fmt.Errorf("%w: images", k3s.ErrIncomplete)
		require.NotEmpty(t, b.restart())
		b.decide()
		require.Empty(t, b.restart())
		require.Equal(t, 1, b.k3s.restarts())
	})
}

// A wrong setting keeps the Node from being Ready, and so the image from being proved.
func TestAMasterThatIsNotWellAfterItsRestartGetsTheCorrectionOfItsK3s(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		b.passed, b.k3s.state.NodeReady = false, false
		time.Sleep(site.FactsSettleDelay)
		b.k3s.state.RestartReason = changed
		require.NotEmpty(t, b.restart())
		b.decide()
		require.Empty(t, b.restart(), "K3s restarts in its turn")
		b.k3s.state.NodeReady = true // or its controller does not take it for steady
		b.restart()
		time.Sleep(k3sStableDelay)
		b.restart()
		require.Zero(t, b.decide(), "nobody waits for the image")

		b.request = rollout.RestartRequest{Subject: rollout.Reboot("")}
		lease := b.decide()
		require.Equal(t, rollout.Lease{Fence: 2, Subject: rollout.Reboot("")}, lease)
		begun, err := b.leases.Begin(t.Context(), b.Snapshot(), lease)
		require.NoError(t, err)
		require.True(t, begun)
		b.request = rollout.RestartRequest{} // it has restarted, and is not well
		b.k3s.state.NodeReady, b.k3s.state.RestartReason = false, changed
		require.Empty(t, b.restart(), "the correction waits for no other turn")
		require.Equal(t, 2, b.k3s.restarts())
		lease.Started = true
		require.Equal(t, lease, b.decide(), "others wait until the machine is well")
	})
}

func TestAMachineDoesNotRestartInTheTurnOfItsK3s(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		time.Sleep(site.FactsSettleDelay)
		b.k3s.state.RestartReason = changed
		require.NotEmpty(t, b.restart())
		lease := b.decide().Fence
		// the machine was about to restart, and could not commit it
		b.request, b.fence = rollout.RestartRequest{Subject: rollout.Reboot("")}, lease
		require.Empty(t, b.restart())
		time.Sleep(k3sStableDelay)
		b.restart()
		require.Equal(t, rollout.Lease{Fence: lease + 1, Subject: rollout.Reboot("")}, b.decide())
	})
}

func TestNobodyStopsK3sWhileNothingCanBeDecided(t *testing.T) {
	b := newFixture(t)
	b.k3s.state.RestartReason, b.Ledger.NoQuorum = changed, true
	require.Contains(t, b.restart(), "it goes on as it is until they can")
	require.Empty(t, b.k3s.specs)
}

func TestAMasterIsBackOnceK3sHasServedForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFixture(t)
		later := func() bool {
			b.own.trackStability()
			time.Sleep(k3sStableDelay)
			b.own.trackStability()
			return b.leases.IsK3sStable()
		}
		b.own.trackStability()
		require.False(t, b.leases.IsK3sStable())
		require.True(t, later())
		b.k3s.state.Serving = false
		require.False(t, later())
		b.k3s.state.Serving = true
		b.own.trackStability()
		require.False(t, b.leases.IsK3sStable(), "with some wrong settings it serves for a moment only")
		b.k3s.state.NodeReady = false
		require.False(t, later(), "the Node is not Ready")
		b.k3s.state.RestartReason = changed
		require.True(t, later(), "it gets no better before the next restart")
	})
}

func TestK3sIsRestartedOnceADayForACertificate(t *testing.T) {
	now := time.Now()
	due := k3s.CertValidity{IssuedAt: now.AddDate(-1, 0, 0), NotAfter: now.AddDate(0, 0, 7)}
	k := &Controller{}
	require.True(t, k.shouldRenew(due))
	require.False(t, k.shouldRenew(k3s.CertValidity{IssuedAt: now, NotAfter: now.AddDate(1, 0, 0)}))
	k.renewedAt = now
	require.False(t, k.shouldRenew(due))
}
