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
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// alertRig is a coordinator that has gathered its first evidence.
type alertRig struct {
	controllertest.Agent
	monitor  *Monitor
	snapshot *site.Snapshot
}

func newAlertRig(s *site.Snapshot) *alertRig {
	r := &alertRig{snapshot: s}
	r.monitor = &Monitor{Env: r.Env(nil), Controllers: &controller.Loop{}}
	s.LeaderSince = time.Now()
	time.Sleep(startTime)
	return r
}

// hold keeps all checks in a state for some time, and returns the number of events so far.
func (r *alertRig) hold(d time.Duration, state api.CheckState, causes ...condition.Condition) int {
	var h api.Health
	for _, name := range api.CheckNames {
		h.Checks = append(h.Checks, api.Check{Name: name, State: state, Causes: condition.List(causes).Explain(r.monitor.Names())})
	}
	r.monitor.announce(r.snapshot, h)
	for range d / EvaluationPeriod {
		time.Sleep(EvaluationPeriod)
		r.monitor.announce(r.snapshot, h)
	}
	return len(r.Events())
}

func TestMonitor_AnnouncesNeitherShortNorPlannedOutages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newAlertRig(&site.Snapshot{})
		for range 5 {
			require.Zero(t, r.hold(alertDelay-EvaluationPeriod, api.CheckFailing))
			require.Zero(t, r.hold(resolveTime, api.CheckPassing))
		}
		require.Zero(t, r.hold(time.Hour, api.CheckInterrupted))
		r.snapshot.LeaderSince = time.Now()
		require.Zero(t, r.hold(startTime, api.CheckUnknown), "a new coordinator has no evidence yet")
		require.Equal(t, 1, r.hold(alertDelay, api.CheckUnknown))
		require.Contains(t, r.Events()[0].Message, "its nodes check is unknown")
	})
}

func TestMonitor_AnnouncesARecurringFaultOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newAlertRig(&site.Snapshot{})
		require.Zero(t, r.hold(alertDelay/2, api.CheckFailing))
		for range 5 {
			r.hold(time.Minute, api.CheckPassing)
			require.Equal(t, 1, r.hold(alertDelay/2, api.CheckFailing))
		}
		require.Equal(t, 2, r.hold(time.Hour, api.CheckPassing))
	})
}

func TestMonitor_AnnouncesEachLostNodeOnce(t *testing.T) {
	undervoltage := condition.Undervoltage.New()
	unreachable := condition.NodeUnreachable.New("duration", time.Minute).About(string(sitetest.B))
	for name, c := range map[string]struct {
		cause  condition.Condition
		events int
	}{
		"it is the cause":         {unreachable, 1},
		"during another incident": {undervoltage, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				box, lost := controllertest.NewSingleNodeSite(t), roles.NodeID(sitetest.B)
				member, err := roles.EncodeRecord(roles.MemberRecord{Member: roles.Member{ID: lost, Hostname: "b"}})
				require.NoError(t, err)
				_, err = box.Ledger.Propose(t.Context(), decisions.Txn{}.Set(roles.MemberKey(lost), member))
				require.NoError(t, err)
				r := newAlertRig(box.Snapshot())
				r.Names = func(roles.NodeID) string { return "b" }

				require.Equal(t, 1, r.hold(alertDelay, api.CheckFailing, c.cause))
				require.Equal(t, c.events, r.hold(time.Hour, api.CheckFailing, c.cause))
				last := r.Events()[c.events-1]
				require.Regexp(t, `^b: The node has been unreachable for \w+\.$`, last.Message)
				require.Equal(t, []condition.Code{condition.NodeUnreachable}, last.Conditions.Codes())
			})
		})
	}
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
