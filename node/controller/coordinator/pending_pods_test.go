package coordinator

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/roles"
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
		b := controllertest.NewSingleNodeSite(t)
		pods, k3s := &fakePendingPods{}, &controllertest.K3s{}
		stuck := &PendingPodMonitor{Cluster: pods, K3s: k3s}
		var fails error
		run := func(calls int, want ...condition.Condition) {
			t.Helper()
			now := b.Snapshot()
			now.State.Policy = roles.Policy{Kubernetes: true}
			all, err := stuck.Reconcile(t.Context(), now)
			require.ErrorIs(t, err, fails)
			require.Equal(t, condition.List(want), all)
			require.Equal(t, calls, pods.calls)
		}
		run(0)
		k3s.Serving = true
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
