package assessment

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/roles"
)

type fakeStage struct {
	err   error
	calls int
}

func (s *fakeStage) Check(context.Context) error { s.calls++; return s.err }

func TestCustomHealthCheck_FailureFailsImage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stage := &fakeStage{}
		check := &HealthCheck{Stage: stage}
		assess := func(duration time.Duration) (r result) {
			var tr assessor
			for start := time.Now(); time.Since(start) <= duration; time.Sleep(5 * time.Second) {
				r = tr.assess(imagePolicy(testDeadline), time.Since(start), check.Apply(t.Context(), healthyWorker))
			}
			return r
		}
		r := assess(minHealthyDuration)
		require.Equal(t, api.VerdictGood, r.verdict)
		require.Equal(t, 3, stage.calls, "an answer counts for ten seconds")

		stage.err = errors.New("stage muster.check: no camera")
		r = assess(testDeadline - time.Minute)
		require.Equal(t, api.VerdictUndecided, r.verdict)
		require.Equal(t, condition.CustomCheckFailed.New("error", stage.err), r.reason)
		r = assess(testDeadline + healthCheckInterval)
		require.Equal(t, api.VerdictBad, r.verdict)
	})
}

func TestCustomHealthCheck_RunsOnlyOnHealthyNode(t *testing.T) {
	for name, o := range map[string]Observation{
		"unhealthy":        healthyWorker.with(func(o *Observation) { o.Running, o.Kubelet = false, false }),
		"not Ready":        healthyWorker.with(func(o *Observation) { o.NodeReady = false }),
		"no site":          {},
		"no role":          healthyWorker.with(func(o *Observation) { o.Role = roles.None }),
		"K3s is held back": healthyWorker.with(func(o *Observation) { o.AwaitingUpgrade = true }),
	} {
		stage := &fakeStage{}
		require.Equal(t, o, (&HealthCheck{Stage: stage}).Apply(t.Context(), o))
		require.Zero(t, stage.calls, name)
	}
	require.Equal(t, healthyWorker, (*HealthCheck)(nil).Apply(t.Context(), healthyWorker))
}

func TestHealthCheck_BlamesTheImageOnlyForALocalFailure(t *testing.T) {
	for isLocal, want := range map[bool]api.Verdict{true: api.VerdictBad, false: api.VerdictUndecided} {
		failure := health.Failure{Check: api.CheckPodNetwork, Cause: condition.IPForwardingDisabled.New(), IsLocal: isLocal}
		o := healthyWorker.with(func(o *Observation) { o.Failures = []health.Failure{failure} })
		o = (&HealthCheck{Stage: &fakeStage{}}).Apply(t.Context(), o)
		var a assessor
		a.assess(imagePolicy(testDeadline), 0, o)
		r := a.assess(imagePolicy(testDeadline), 2*testDeadline, o)
		require.Equal(t, want, r.verdict)
		require.Equal(t, failure.Cause, r.reason)
	}
}
