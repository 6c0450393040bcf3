package restart_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// newFixtureWithFailingHook returns a node whose hook has failed once.
func newFixtureWithFailingHook(t *testing.T) *fixture {
	f := newFixture(t)
	f.rig.HookError = errors.New("the backup is not done")
	f.runUntil(condition.RestartHookFailed.New())
	return f
}

func (f *fixture) commit(d rollout.Decision) {
	_, err := f.rig.Snapshot().CommitRollout(f.t.Context(), f.site.Ledger, d)
	require.NoError(f.t, err)
}

// waitWithoutLease checks that the node waits for its hook for some time, without a lease or a cordon.
func (f *fixture) waitWithoutLease(duration time.Duration) {
	for start := time.Now(); time.Since(start) < duration; time.Sleep(20 * time.Second) {
		require.Zero(f.t, f.plan())
		require.True(f.t, f.rig.Run().Has(condition.RestartHookFailed))
		require.False(f.t, f.rig.Cordoned)
	}
}

func TestHook_IsRetriedWithoutLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixtureWithFailingHook(t)
		f.waitWithoutLease(time.Hour)
		require.Equal(t, 60, f.rig.HookRuns)
		require.Empty(t, f.rig.Snapshot().RolloutState.Holds)

		f.rig.HookError = nil
		f.runUntil(condition.Rebooting.New())
		require.Equal(t, 62, f.rig.HookRuns, "it runs again under the lease")
	})
}

func TestHook_IsNotRetriedDuringPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixtureWithFailingHook(t)
		f.commit(rollout.Hold{HoldInfo: rollout.HoldInfo{Reason: condition.PausedByUser.New("reason", "open day").List()}})
		f.waitWithoutLease(5 * time.Minute)
		require.Equal(t, 1, f.rig.HookRuns)
	})
}

func TestHook_CanBeSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixtureWithFailingHook(t)
		f.waitWithoutLease(time.Second)
		f.commit(rollout.SkipGates{Skip: true})
		require.Less(t, f.runUntil(condition.Rebooting.New()), 5*time.Second)
		require.Equal(t, 2, f.rig.HookRuns)
	})
}

func TestHook_FailureEndsWithTheRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixtureWithFailingHook(t)
		require.NoError(t, f.rig.Store.CancelReboot())
		f.plan()
		require.Empty(t, f.rig.Run())
		require.Zero(t, f.facts().BudgetProblem)
	})
}

func TestHandOver_MovesLeadershipEvenIfVirtualIPStays(t *testing.T) {
	for _, holdsVIP := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			f.rig.HoldsVIP = holdsVIP
			s, start := f.rig.Snapshot(), time.Now()
			s.State.Policy.HA = true
			s.State.Roles[s.Self] = roles.MasterHA
			require.NoError(t, f.rig.HandOver(t.Context(), s))
			require.Equal(t, holdsVIP, time.Since(start) > 0, "it waits for the address")
			require.Positive(t, f.rig.EtcdMoves)
		})
	}
}

// reluctantLeader is a coordinator whose first transfers fail.
type reluctantLeader struct {
	restart.Raft
	failures int
}

func (*reluctantLeader) Voters() []peer.ID { return []peer.ID{"a", "b"} }

func (l *reluctantLeader) TransferLeadership(context.Context, peer.ID) error {
	if l.failures--; l.failures >= 0 {
		return errors.New("the next coordinator has not caught up")
	}
	return nil
}

func TestHandOver_RetriesTransferForLimitedTime(t *testing.T) {
	for failures, succeeds := range map[int]bool{2: true, 1 << 30: false} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			f.rig.Raft = &reluctantLeader{f.rig.Raft, failures}
			require.Equal(t, succeeds, f.rig.HandOver(t.Context(), f.rig.Snapshot()) == nil)
		})
	}
}
