package restart_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/node/controller/restart"
)

var primary = []admin.ProtectedPod{{Name: "shop/db-1", Budget: "The disruption budget db-primary needs 1 healthy pods"}}

var backup = []admin.ProtectedPod{{Name: "shop/backup-1", Budget: "The disruption budget backup needs 1 healthy pods", IsJob: true}}

// runUntil runs the planner and the controller every second until the node reports a condition, and returns how long
// that took.
func (f *fixture) runUntil(want condition.Condition) time.Duration {
	f.t.Helper()
	for start := time.Now(); time.Since(start) < time.Hour; time.Sleep(time.Second) {
		if f.plan(); conditiontest.Has(f.rig.Run(), want) {
			return time.Since(start)
		}
	}
	require.FailNow(f.t, "the node did not report "+want.Name())
	return 0
}

func TestDrain_PostponesRebootWhileBudgetProtectsPod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.rig.Protected = primary
		f.runUntil(condition.DrainAwaitsBudget.New())
		require.True(t, f.rig.Cordoned)
		require.Equal(t, 2*time.Minute, f.runUntil(condition.DrainTimedOut.New()))
		f.runUntil(condition.RebootPostponed.New())
		require.Zero(t, f.plan(), "the lease is returned")
		require.Contains(t, f.rig.Run()[0].String(), "db-primary")
		require.False(t, f.rig.Cordoned)

		require.InDelta(t, 4*time.Minute, f.runUntil(condition.DrainAwaitsBudget.New()), float64(2*time.Second))
		f.runUntil(condition.RebootPostponed.New())
		require.InDelta(t, 8*time.Minute, f.runUntil(condition.DrainAwaitsBudget.New()), float64(2*time.Second))
		f.rig.Protected = nil
		f.runUntil(condition.Rebooting.New())
	})
}

func TestDrain_PostponesRebootIfBudgetClosesDuringEvictions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.rig.DrainTime = 2 * time.Minute
		f.runUntil(condition.TypeRestartPending.Pending("draining"))
		f.rig.Protected = primary
		f.rig.Run()
		f.runUntil(condition.RebootPostponed.New())
		require.Equal(t, restart.ScopeNone, f.rig.Due)
	})
}

func TestDrain_ResumesAfterOverride(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.rig.Protected = primary
		f.rig.DrainTime = 150 * time.Second
		f.runUntil(condition.TypeRestartPending.Pending("draining"))
		require.Equal(t, f.rig.DrainTime, f.runUntil(condition.DrainTimedOut.New()), "an override comes last")

		f.rig.Protected = []admin.ProtectedPod{{Name: "longhorn-system/instance-manager"}}
		f.rig.DrainTime += time.Minute // the overridden pod terminates
		require.Equal(t, time.Minute, f.runUntil(condition.DrainTimedOut.New()))
		time.Sleep(20 * time.Second) // its volume detaches
		require.True(t, f.rig.Run().Has(condition.DrainTimedOut))
		f.rig.Protected = nil
		require.Less(t, f.runUntil(condition.Rebooting.New()), 5*time.Second)
	})
}

func TestDrain_IgnoreBudgetsEndsPostponement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.rig.Protected = primary
		f.runUntil(condition.RebootPostponed.New())
		require.NoError(t, f.request(true))
		require.Zero(t, f.plan(), "--force is about images")

		_, err := f.rig.RequestReboot(t.Context(), f.rig.Snapshot(), api.RebootRequest{IgnoreBudgets: true})
		require.NoError(t, err)
		require.Less(t, f.runUntil(condition.DrainAwaitsBudget.New()), 5*time.Second)
		require.Equal(t, 2*time.Minute, f.runUntil(condition.Rebooting.New()), "the budget may still open")
	})
}

// The coordinator overrides budgets only while the node reports DrainTimedOut.
func TestDrain_WaitsForJobWithoutAskingForOverride(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.rig.Protected = append(slices.Clone(primary), backup...)
		f.runUntil(condition.DrainAwaitsBudget.New())
		require.Equal(t, 2*time.Minute, f.runUntil(condition.RebootAwaitsJob.New()))
		require.Equal(t, "shop/backup-1", f.facts().BudgetProblem.Args["pod"])
		f.rig.Protected = nil
		f.runUntil(condition.Rebooting.New())
	})
}

func TestDrain_PostponesRebootUntilBudgetsAreIgnored(t *testing.T) {
	for name, c := range map[string]struct {
		protected []admin.ProtectedPod
		fails     bool
		want      condition.Condition
	}{
		"Job":          {protected: backup, want: condition.RebootAwaitsJob.New()},
		"failed drain": {fails: true, want: condition.DrainFailed.New()},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				f.rig.Protected, f.rig.DrainFails = c.protected, c.fails
				for range 5 {
					f.runUntil(c.want)
					require.Zero(t, f.plan(), "the lease is returned")
					f.rig.Run()
					require.False(t, f.rig.Cordoned)
					require.Equal(t, restart.ScopeNone, f.rig.Due)
					time.Sleep(24 * time.Hour)
				}
				f.runUntil(c.want)
				_, err := f.rig.RequestReboot(t.Context(), f.rig.Snapshot(), api.RebootRequest{IgnoreBudgets: true})
				require.NoError(t, err)
				require.LessOrEqual(t, f.runUntil(condition.Rebooting.New()), 2*time.Minute+5*time.Second)
			})
		})
	}
}

func TestDrain_KeepsLeaseUntilReplicasAreBack(t *testing.T) {
	for startup, want := range map[time.Duration]time.Duration{0: 0, time.Minute: time.Minute, time.Hour: 2 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			f.runUntil(condition.Rebooting.New())
			f.rig.Boot()
			f.Start(true)
			start := time.Now()
			for ; ; time.Sleep(time.Second) {
				f.rig.HasStartingReplicas = time.Since(start) < startup
				if f.rig.Run(); f.facts().CompletedFence != 0 {
					break
				}
				require.False(t, f.rig.Cordoned, "the replicas could not start")
			}
			require.Equal(t, want, time.Since(start))

			f.rig.HasStartingReplicas = true
			f.rig.Run()
			require.NotZero(t, f.facts().CompletedFence, "a later fault does not take the completion back")
		})
	}
}

func TestDrain_CancelEndsPostponement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.rig.Protected = primary
		f.runUntil(condition.RebootPostponed.New())
		require.NoError(t, f.rig.Store.CancelReboot())
		f.rig.ResetDrain()
		require.False(t, f.rig.Run().Has(condition.RebootPostponed))
		require.Zero(t, f.facts().BudgetProblem)
	})
}
