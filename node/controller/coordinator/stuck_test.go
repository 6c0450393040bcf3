package coordinator

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/roles"
)

type unbornPods struct {
	asked int
	err   error
}

func (p *unbornPods) Stuck(context.Context) ([]string, error) {
	p.asked++
	if p.err != nil {
		return nil, p.err
	}
	return []string{"pods do not start on b"}, nil
}

func TestTheCoordinatorAsksOnceAMinuteWhichPodsDoNotBegin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := controllertest.NewBox(t)
		pods, serves := &unbornPods{}, false
		stuck := &Stuck{Cluster: pods, Serving: func() bool { return serves }}
		var fails error
		run := func(asked int, said ...string) {
			t.Helper()
			now := b.Now()
			now.State.Policy = roles.Policy{Kubernetes: true}
			all, err := stuck.Run(t.Context(), now)
			require.ErrorIs(t, err, fails)
			require.Equal(t, said, all)
			require.Equal(t, asked, pods.asked)
		}
		run(0)
		serves = true
		run(1, "pods do not start on b")
		run(1, "pods do not start on b")
		time.Sleep(stuckPause)
		run(2, "pods do not start on b")

		time.Sleep(stuckPause)
		fails = errors.New("busy")
		pods.err = fails
		run(3, "pods do not start on b")
		fails = nil
		run(3, "pods do not start on b")
	})
}
