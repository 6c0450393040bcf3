package checks

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/apitest"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
)

// frozenDisk passes once for each value that it receives, and ignores its context.
type frozenDisk chan struct{}

func (d frozenDisk) Probe(context.Context, *site.Snapshot) health.Result {
	<-d
	return health.ResultOf()
}

func TestProber_FailsWhileItsProbeHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := make(frozenDisk)
		p := NewProber(api.CheckDisks, disk)
		go p.run(t.Context(), controllertest.NewSingleNodeSite(t).Watch, new(notify.Notifier))
		disk <- struct{}{}
		time.Sleep(health.Interval)
		require.Equal(t, api.CheckPassing, p.Result().State)
		for _, pause := range []time.Duration{health.Grace, time.Hour} {
			time.Sleep(pause)
			require.True(t, p.Result().Causes.Has(condition.DiskUnresponsive))
		}
		close(disk)
		time.Sleep(2 * health.RetryInterval)
		require.Equal(t, api.CheckPassing, p.Result().State)
	})
}

func TestMonitor_IsNotHealthyWithoutItsController(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Monitor{evaluation: timed[health.Evaluation]{health.Evaluation{Health: apitest.Health()}, time.Now()}}
		require.Equal(t, api.SiteHealthy, m.Health().Verdict())
		time.Sleep(evaluationLifetime)
		require.Equal(t, api.SiteDegraded, m.Health().Verdict())
	})
}

func TestFailures_AreLocalOnlyIfNothingElseExplainsThem(t *testing.T) {
	for name, c := range map[string]struct {
		passing, failing int
		isFull, want     bool
	}{
		"the others pass":       {2, 1, false, true},
		"another node fails":    {1, 2, false, false},
		"no other node reports": {0, 1, false, false},
		"the disk is full":      {2, 1, true, false},
	} {
		m := &Monitor{Probers: map[api.CheckName]*Prober{}}
		for _, check := range api.CheckNames {
			m.Probers[check] = NewProber(check, nil)
			if check == api.CheckLedger || (check == api.CheckDisks && !c.isFull) {
				m.Probers[check].Record(health.ResultOf())
			} else {
				m.Probers[check].Record(failure(nil))
			}
		}
		m.evaluation = timed[health.Evaluation]{at: time.Now(), value: health.Evaluation{
			Passing: map[api.CheckName]int{api.CheckPodNetwork: c.passing},
			Failing: map[api.CheckName]int{api.CheckPodNetwork: c.failing},
		}}
		failures := m.Failures(&site.Snapshot{Others: []peer.ID{"b", "c"}})
		require.Len(t, failures, 1, name)
		require.Equal(t, c.want, failures[0].IsLocal, name)
	}
}
