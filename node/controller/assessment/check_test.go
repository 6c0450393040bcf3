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
		asked := 0
		check := &Check{Run: func(context.Context) error { asked++; return fails }}
		judge := func(lasts time.Duration) (v api.Verdict, why string) {
			var tr judgement
			for begun := time.Now(); time.Since(begun) <= lasts; time.Sleep(5 * time.Second) {
				v, why = tr.observe(time.Since(begun), check.Ask(t.Context(), healthyWorker), testDeadline)
			}
			return v, why
		}
		v, _ := judge(healthyFor)
		require.Equal(t, api.VerdictGood, v)
		require.Equal(t, 3, asked, "an answer counts for ten seconds")

		fails = errors.New("stage muster.check: no camera")
		v, why := judge(testDeadline - time.Minute)
		require.Equal(t, api.VerdictUndecided, v)
		require.Contains(t, why, "its own check fails: stage muster.check: no camera")
		v, _ = judge(testDeadline + checkAgain)
		require.Equal(t, api.VerdictBad, v)
	})
}

func TestTheOwnersCheckIsAskedOnceANodeIsWellInItsRole(t *testing.T) {
	for name, o := range map[string]Observation{
		"ill":              healthyWorker.with(func(o *Observation) { o.Running, o.Kubelet = false, false }),
		"not Ready":        healthyWorker.with(func(o *Observation) { o.NodeReady = false }),
		"no site":          {},
		"no role":          healthyWorker.with(func(o *Observation) { o.Role = roles.None }),
		"K3s is held back": healthyWorker.with(func(o *Observation) { o.GivesWay = true }),
	} {
		check := &Check{Run: func(context.Context) error {
			require.Fail(t, "asked", name)
			return nil
		}}
		require.Equal(t, o, check.Ask(t.Context(), o))
	}
	require.Equal(t, healthyWorker, (*Check)(nil).Ask(t.Context(), healthyWorker))
}
