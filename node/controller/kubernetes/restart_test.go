package kubernetes

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/restart/restarttest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

var changed = condition.K3sConfigChanged.New()

var (
	queued     = []condition.Code{condition.RestartQueued}
	recovering = []condition.Code{condition.RestartRecovering}
)

// newOutdatedFixture returns a master whose K3s serves with outdated settings.
func newOutdatedFixture(t *testing.T) *fixture {
	f := newFixture(t)
	time.Sleep(site.FactsSettleDelay)
	f.k3s.state.RestartReason = changed
	return f
}

// k3sScenario is the fixture as a [restarttest.Scenario].
type k3sScenario struct{ *fixture }

func (s k3sScenario) Reconcile()       { s.runK3s() }
func (s k3sScenario) Publish()         { s.publish() }
func (s k3sScenario) HasArrived() bool { return s.k3s.state.RestartReason.IsZero() }

func (s k3sScenario) Start(booted bool) {
	if booted { // K3s starts with the new settings
		s.k3s.state.RestartReason = condition.Condition{}
	}
	s.startAgent()
}

func TestRestarter_SurvivesCrashes(t *testing.T) {
	for name, unwritable := range map[string]bool{"writable disk": false, "unwritable disk": true} {
		t.Run(name, func(t *testing.T) {
			restarttest.CrashEverywhere(t, func(t *testing.T) (*restarttest.Rig, restarttest.Scenario) {
				f := newOutdatedFixture(t)
				if unwritable {
					f.rig.StateDir = filepath.Join(os.DevNull, "unwritable")
					f.startAgent()
				}
				t.Cleanup(func() { require.LessOrEqual(t, f.k3s.restarts(), 1) })
				return f.rig, k3sScenario{f}
			})
		})
	}
}

func TestRestarter_StopsServingK3sOnlyUnderLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		time.Sleep(site.FactsSettleDelay)
		require.Empty(t, f.reconcile())
		require.Empty(t, f.k3s.specs, "K3s is up to date")

		f.k3s.state.RestartReason = changed
		require.Equal(t, queued, f.reconcile())
		require.Equal(t, rollout.Lease{Fence: 1, Subject: rollout.K3sRestart()}, f.decide())
		require.Empty(t, f.k3s.specs)

		// A master replacement takes precedence, unless it needs this restart to complete.
		replacing := *f.Snapshot()
		replacing.State.Replacement = &roles.Replacement{Old: "a", Successor: "b", Step: roles.StepJoin}
		result, err := f.rig.Reconcile(t.Context(), &replacing)
		require.NoError(t, err)
		conditiontest.MatchAll(t, condition.TypeRestartPending.Pending("replacement").List(), result.Conditions)
		replacing.State.Replacement.Successor = f.Self
		require.True(t, replacing.Rollout(time.Now()).Machines[0].Joining)
		_, err = f.rig.Reconcile(t.Context(), &replacing)
		require.NoError(t, err)
		require.True(t, f.rig.Lease().Started)

		// An agent that exits after the commit has not restarted K3s.
		f.startAgent()
		f.reconcile()
		time.Sleep(k3sStableDelay)
		f.reconcile()
		require.Zero(t, f.k3s.restarts())
		require.Equal(t, rollout.Lease{Fence: 2, Subject: rollout.K3sRestart()}, f.decide(), "it returns the lease")
		require.Equal(t, recovering, f.reconcile())
		require.Equal(t, 1, f.k3s.restarts())
		require.Equal(t, rollout.Lease{Fence: 2, Subject: rollout.K3sRestart(), Started: true}, f.decide(),
			"other nodes wait until K3s has served for a while")
		time.Sleep(k3sStableDelay)
		f.reconcile()
		require.Zero(t, f.decide())
		require.Equal(t, 1, f.k3s.restarts())
	})
}

func TestRestarter_PermitExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newOutdatedFixture(t)
		f.reconcile()
		require.NotZero(t, f.decide())
		f.rig.Run()
		time.Sleep(k3sRestartTimeout)
		f.reconcile()
		require.Zero(t, f.k3s.restarts())
	})
}

func TestRestarter_IgnoresIncompleteApply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newOutdatedFixture(t)
		f.k3s.err = fmt.Errorf("%w: images", k3s.ErrIncomplete)
		require.Equal(t, queued, f.reconcile())
		f.decide()
		require.Equal(t, recovering, f.reconcile())
		require.Equal(t, 1, f.k3s.restarts())
	})
}

// A wrong setting keeps the Node from being Ready, and so keeps the image from passing.
func TestRestarter_CorrectsK3sDuringTrial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newOutdatedFixture(t)
		f.rig.ImageOnTrial, f.k3s.state.NodeReady = true, false
		require.Equal(t, queued, f.reconcile())
		f.decide()
		require.Equal(t, recovering, f.reconcile())
		f.k3s.state.NodeReady = true
		f.reconcile()
		time.Sleep(k3sStableDelay)
		f.reconcile()
		require.Zero(t, f.decide(), "the lease of a K3s restart does not wait for the image")

		_, err := f.rig.RequestReboot(t.Context(), f.Snapshot(), api.RebootRequest{})
		require.NoError(t, err)
		lease := f.decide()
		require.Equal(t, rollout.Lease{Fence: 2, Subject: rollout.Reboot("")}, lease)
		require.Equal(t, []condition.Code{condition.Rebooting}, f.reconcile())
		f.rig.Boot()
		f.startAgent()
		f.k3s.state.NodeReady, f.k3s.state.RestartReason = false, changed
		f.reconcile()
		require.Equal(t, 2, f.k3s.restarts(), "the correction needs no other lease")
		lease.Started = true
		require.Equal(t, lease, f.decide(), "other nodes wait until the node is healthy")
	})
}

func TestRestarter_GoesBeforeRebootUnderItsOwnLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newOutdatedFixture(t)
		_, err := f.rig.RequestReboot(t.Context(), f.Snapshot(), api.RebootRequest{})
		require.NoError(t, err)
		require.Equal(t, queued, f.reconcile())
		require.Equal(t, rollout.Lease{Fence: 1, Subject: rollout.K3sRestart()}, f.decide())
		f.reconcile()
		time.Sleep(k3sStableDelay)
		f.reconcile()
		require.Empty(t, f.rig.Due)
		require.Equal(t, rollout.Lease{Fence: 2, Subject: rollout.Reboot("")}, f.decide())
	})
}

func TestRestarter_KeepsK3sRunningWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newOutdatedFixture(t)
		for range 2 { // without a lease, then with one
			f.Ledger.NoQuorum = true
			require.Equal(t, []condition.Code{condition.RestartAwaitsQuorum}, f.reconcile())
			require.Empty(t, f.k3s.specs)
			f.Ledger.NoQuorum = false
			require.NotZero(t, f.decide())
		}
	})
}

func TestRestarter_IsDoneOnceK3sHasServedForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &Restarter{Env: controllertest.Env(nil)}
		state := k3s.State{Serving: true, NodeReady: true}
		later := func() bool {
			r.observe(false, state)
			time.Sleep(k3sStableDelay)
			r.observe(false, state)
			return r.Settled()
		}
		r.observe(false, state)
		require.False(t, r.Settled())
		require.True(t, later())
		state.Serving = false
		require.False(t, later())
		state.Serving = true
		r.observe(false, state)
		require.False(t, r.Settled(), "with some wrong settings it serves only briefly")
		state.NodeReady = false
		require.False(t, later(), "the Node is not Ready")
		state.RestartReason = changed
		require.True(t, later(), "it cannot improve before the next restart")
	})
}

func TestShouldRenew_RetriesCertificateRenewalOncePerDay(t *testing.T) {
	now := time.Now()
	due := k3s.CertValidity{IssuedAt: now.AddDate(-1, 0, 0), NotAfter: now.AddDate(0, 0, 7)}
	k := &Controller{}
	require.True(t, k.shouldRenew(due))
	require.False(t, k.shouldRenew(k3s.CertValidity{IssuedAt: now, NotAfter: now.AddDate(1, 0, 0)}))
	k.renewedAt = now
	require.False(t, k.shouldRenew(due))
}
