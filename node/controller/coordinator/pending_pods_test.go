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

type fakePendingPods struct {
	calls int
	err   error
}

func (p *fakePendingPods) DiagnosePendingPods(context.Context) (condition.List, error) {
	p.calls++
	if p.err != nil {
		return nil, p.err
	}
	return condition.FromText("pods do not start on b"), nil
}

func TestTheCoordinatorAsksOnceAMinuteWhichPodsDoNotBegin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := controllertest.NewSingleNodeSite(t)
		pods, serves := &fakePendingPods{}, false
		stuck := &PendingPodMonitor{Cluster: pods, Serving: func() bool { return serves }}
		var fails error
		run := func(calls int, msg ...string) {
			t.Helper()
			now := b.Snapshot()
			now.State.Policy = roles.Policy{Kubernetes: true}
			all, err := stuck.Run(t.Context(), now)
			require.ErrorIs(t, err, fails)
			require.Equal(t, msg, all)
			require.Equal(t, calls, pods.calls)
		}
		run(0)
		serves = true
		run(1, "pods do not start on b")
		run(1, "pods do not start on b")
		time.Sleep(pendingPodsInterval)
		run(2, "pods do not start on b")

		time.Sleep(pendingPodsInterval)
		fails = errors.New("busy")
		pods.err = fails
		run(3, "pods do not start on b")
		fails = nil
		run(3, "pods do not start on b")
	})
}
