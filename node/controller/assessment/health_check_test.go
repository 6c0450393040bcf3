package assessment

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

func TestAnImageIsBadWhileTheOwnersCheckFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fails error
		calls := 0
		check := &HealthCheck{Run: func(context.Context) error { calls++; return fails }}
		assess := func(duration time.Duration) (v api.Verdict, reason string) {
			var tr healthTracker
			for start := time.Now(); time.Since(start) <= duration; time.Sleep(5 * time.Second) {
				v, reason = tr.observe(time.Since(start), check.Apply(t.Context(), healthyWorker), testDeadline)
			}
			return v, reason
		}
		v, _ := assess(minHealthyDuration)
		require.Equal(t, api.VerdictGood, v)
		require.Equal(t, 3, calls, "an answer counts for ten seconds")

		fails = errors.New("stage muster.check: no camera")
		v, reason := assess(testDeadline - time.Minute)
		require.Equal(t, api.VerdictUndecided, v)
		require.Contains(t, reason, "its own check fails: stage muster.check: no camera")
		v, _ = assess(testDeadline + healthCheckInterval)
		require.Equal(t, api.VerdictBad, v)
	})
}

func TestTheOwnersCheckIsAskedOnceANodeIsWellInItsRole(t *testing.T) {
	for name, o := range map[string]Observation{
		"ill":              healthyWorker.with(func(o *Observation) { o.Running, o.Kubelet = false, false }),
		"not Ready":        healthyWorker.with(func(o *Observation) { o.NodeReady = false }),
		"no site":          {},
		"no role":          healthyWorker.with(func(o *Observation) { o.Role = roles.None }),
		"K3s is held back": healthyWorker.with(func(o *Observation) { o.AwaitingUpgrade = true }),
	} {
		check := &HealthCheck{Run: func(context.Context) error {
			require.Fail(t, "asked", name)
			return nil
		}}
		require.Equal(t, o, check.Apply(t.Context(), o))
	}
	require.Equal(t, healthyWorker, (*HealthCheck)(nil).Apply(t.Context(), healthyWorker))
}
