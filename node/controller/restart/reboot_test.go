package restart_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/controller/restart/restarttest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// fixture is a site of one node on which a user has requested a reboot.
type fixture struct {
	rig   *restarttest.Rig
	site  *controllertest.SingleNodeSite
	t     *testing.T
	boots int
}

func newFixture(t *testing.T) *fixture {
	s := controllertest.NewSingleNodeSite(t)
	f := &fixture{rig: restarttest.New(t, s.Ledger, s.Watch), site: s, t: t}
	f.Start(false)
	time.Sleep(site.FactsSettleDelay)
	require.NoError(t, f.request(false))
	return f
}

func (f *fixture) Start(booted bool) {
	if booted {
		f.boots++
	}
	f.rig.StartAgent(nil)
}

func (f *fixture) Reconcile()       {}
func (f *fixture) Publish()         { f.site.Publish(f.rig.ReportFacts) }
func (f *fixture) HasArrived() bool { return f.boots > 0 }

func (f *fixture) request(force bool) error {
	_, err := f.rig.RequestReboot(f.t.Context(), f.rig.Snapshot(), api.RebootRequest{Force: force})
	return err
}

func (f *fixture) plan() rollout.Lease {
	f.Publish()
	return f.rig.Plan()
}

func (f *fixture) facts() site.Facts {
	facts := site.Facts{Ready: true}
	f.rig.ReportFacts(&facts)
	return facts
}

func TestReboot_SurvivesCrashes(t *testing.T) {
	restarttest.CrashEverywhere(t, func(t *testing.T) (*restarttest.Rig, restarttest.Scenario) {
		f := newFixture(t)
		f.rig.DrainTime = time.Second
		return f.rig, f
	})
}

func TestReboot_SurvivesCrashesWithUnwritableDisk(t *testing.T) {
	restarttest.CrashEverywhere(t, func(t *testing.T) (*restarttest.Rig, restarttest.Scenario) {
		f := newFixture(t)
		f.rig.StateDir = filepath.Join(os.DevNull, "unwritable")
		f.Start(false)
		return f.rig, f
	})
}

// failingKind has a change that needs no lease, and cannot apply it.
type failingKind struct{ restart.Handler }

func (failingKind) Request() restart.Request {
	return restart.Request{RestartRequest: rollout.RestartRequest{Subject: rollout.Configuration("1")}, Unleased: true}
}

func (failingKind) Apply(context.Context, *site.Snapshot, rollout.Lease) (restart.Scope, error) {
	return restart.ScopeNone, syscall.ENOSPC
}

func TestReboot_IsNotBlockedByFailingUnleasedChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.rig.Configuration = failingKind{}
		f.plan()
		_, err := f.rig.Reconcile(t.Context(), f.rig.Snapshot())
		require.ErrorIs(t, err, syscall.ENOSPC)
		require.Equal(t, restart.ScopeMachine, f.rig.Due)
	})
}

func TestReboot_ReturnsLeaseIfMachineRefuses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.rig.RebootError = errors.New("operation inhibited by backup")
		lease := f.plan()
		for range 2 {
			_, err := f.rig.Reconcile(t.Context(), f.rig.Snapshot())
			require.ErrorIs(t, err, f.rig.RebootError, "it is retried")
			require.Equal(t, lease.Fence, f.plan().Fence, "other nodes wait")
			time.Sleep(30 * time.Second)
		}
		for range 2 {
			require.Equal(t, condition.RebootFailed.New("error", f.rig.RebootError).List(), f.rig.Run())
		}
		require.Zero(t, f.facts().RestartRequest)
		require.False(t, f.rig.Cordoned)
		require.Zero(t, f.plan())
		require.Len(t, f.rig.Recorder.Events(), 3, "requested, rebooting, abandoned")
		require.Equal(t, "a reboot was requested", f.rig.Recorder.Events()[1].Reason)

		require.NoError(t, f.request(false))
		require.False(t, f.rig.Run().Has(condition.RebootFailed))
	})
}

func TestReboot_RequestSurvivesAgentButNotBoot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.rig.NextImage = "v2"
		require.NoError(t, f.request(true))
		f.Start(false)
		require.Equal(t, rollout.RestartRequest{Subject: rollout.Reboot("v2"), Force: true}, f.facts().RestartRequest)
		f.rig.Boot()
		f.Start(true)
		require.Zero(t, f.facts().RestartRequest)
	})
}

func TestReboot_CanBeCancelledUntilPrepared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.rig.DrainTime = time.Minute
		f.plan()
		require.True(t, conditiontest.Has(f.rig.Run(), condition.TypeRestartPending.Pending("draining")))
		require.NoError(t, f.rig.Store.CancelReboot())
		require.NoError(t, f.rig.Store.CancelReboot(), "there is no request")
		require.Empty(t, f.rig.Run())
		require.False(t, f.rig.Cordoned)
		require.Zero(t, f.plan())

		f.rig.DrainTime = 0
		require.NoError(t, f.request(false))
		f.plan()
		require.True(t, f.rig.Run().Has(condition.Rebooting))
		f.Start(false)
		require.ErrorIs(t, f.rig.Store.CancelReboot(), restart.ErrRestarting)
		require.ErrorIs(t, f.request(true), restart.ErrRestarting)

		_, err := f.rig.Snapshot().CommitRollout(t.Context(), f.site.Ledger, rollout.ReleaseLease{ID: string(f.site.Self)})
		require.NoError(t, err)
		require.True(t, f.rig.Run().Has(condition.RestartQueued))
		require.Empty(t, f.rig.Due, "the reboot waits for another lease")
		require.NoError(t, f.rig.Store.CancelReboot())
	})
}

func TestReboot_RequestsAnotherLeaseForNewImage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.plan()
		f.rig.NextImage = "v2"
		f.rig.Run()
		require.Equal(t, rollout.Lease{Fence: 2, Subject: rollout.Reboot("v2")}, f.plan())
		require.True(t, f.rig.Run().Has(condition.Rebooting))
	})
}

func TestStore_IgnoresDamagedFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.plan()
		f.rig.Run()
		f.rig.Boot()
		require.NoError(t, os.WriteFile(filepath.Join(f.rig.StateDir, restart.StateFile), []byte("{"), 0o600))
		f.Start(true)
		f.rig.Run()
		require.Empty(t, f.rig.Due)
		require.Zero(t, f.plan())
	})
}

func TestReboot_WaitsBrieflyForVIPHandover(t *testing.T) {
	for _, moves := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			f.rig.HoldsVIP = true
			f.plan()
			conditiontest.MatchAll(t, condition.TypeRestartPending.Pending("virtual IP").List(), f.rig.Run())
			require.False(t, f.rig.Cordoned || f.rig.Lease().Started)
			if f.rig.HoldsVIP = !moves; !moves {
				time.Sleep(time.Minute)
			}
			f.rig.Run()
			require.Equal(t, restart.ScopeMachine, f.rig.Due)
		})
	}
}
