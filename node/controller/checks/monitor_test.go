package checks

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
)

func TestMonitor_AnnouncesARecurringFaultAtOnceAndOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var agent controllertest.Agent
		m, s := &Monitor{Env: agent.Env(nil), Controllers: &controller.Loop{}}, &site.Snapshot{LeaderSince: time.Now()}
		eventsAfter := func(pause time.Duration, state api.CheckState) int {
			time.Sleep(pause)
			var h api.Health
			for _, name := range api.CheckNames {
				h.Checks = append(h.Checks, api.Check{Name: name, State: state})
			}
			m.announce(s, h)
			return len(agent.Events())
		}
		require.Zero(t, eventsAfter(0, api.CheckUnknown), "a new coordinator has no evidence yet")
		require.Zero(t, eventsAfter(startTime, api.CheckInterrupted))
		for range 5 {
			require.Equal(t, 1, eventsAfter(0, api.CheckFailing))
			require.Equal(t, 1, eventsAfter(time.Minute, api.CheckPassing))
		}
		require.Equal(t, 2, eventsAfter(time.Minute, api.CheckPassing))
	})
}

func TestMonitor_AnnouncesAnExpiringCertificateOnce(t *testing.T) {
	var agent controllertest.Agent
	p := NewProber(api.CheckApplication, nil)
	m := &Monitor{Env: agent.Env(nil), Probers: map[api.CheckName]*Prober{api.CheckApplication: p}}
	expiring := condition.ServiceCertificateExpiring.New("service", "till", "time", "tomorrow").List()
	for _, warnings := range []condition.List{expiring, expiring, nil} {
		p.Record(health.Result{State: api.CheckPassing, Causes: warnings})
		require.Equal(t, warnings, m.announceWarnings(&site.Snapshot{LeaderSince: time.Now()}))
		require.Len(t, agent.Events(), 1)
	}
}

func TestMonitor_GivesANewNodeLimitedTimeToInstall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		box, m := controllertest.NewSingleNodeSite(t), &Monitor{}
		box.Publish(func(f *site.Facts) { f.Phase = api.PhaseInstalling })
		s := box.Snapshot()
		time.Sleep(installTime - time.Second)
		require.True(t, m.isStarting(s))
		time.Sleep(startTime)
		require.False(t, m.isStarting(s))
	})
}
