package coordinator

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

var pendingCause = condition.Condition{Code: "PodsDoNotStart", Node: "b"}

type fakePendingPods struct {
	calls int
	err   error
}

func (p *fakePendingPods) DiagnosePendingPods(context.Context) (condition.List, error) {
	p.calls++
	if p.err != nil {
		return nil, p.err
	}
	return pendingCause.List(), nil
}

func TestPendingPodMonitor_PollsOncePerMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pods := &fakePendingPods{}
		stuck := &PendingPodMonitor{Cluster: pods}
		var fails error
		run := func(calls int, want ...condition.Condition) {
			t.Helper()
			result, err := stuck.Reconcile(t.Context(), nil)
			require.ErrorIs(t, err, fails)
			require.Equal(t, condition.List(want), result.Conditions)
			require.Equal(t, calls, pods.calls)
		}
		run(1, pendingCause)
		run(1, pendingCause)
		time.Sleep(pendingPodsInterval)
		run(2, pendingCause)

		time.Sleep(pendingPodsInterval)
		fails = errors.New("busy")
		pods.err = fails
		run(3, pendingCause)
		fails = nil
		run(3, pendingCause)
	})
}
