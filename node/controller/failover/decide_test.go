package failover

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/k3s/admin"
)

func TestDecide_ChoosesNextStep(t *testing.T) {
	const s = time.Second
	for name, test := range map[string]struct {
		change func(*observation)
		want   action
	}{
		"lost":                    {func(*observation) {}, actionEvict},
		"status not read":         {func(o *observation) { o.status = nil }, actionRead},
		"still Ready":             {func(o *observation) { *o.status = admin.NodeStatus{} }, actionMark},
		"not tainted yet":         {func(o *observation) { o.status.Tainted = false }, actionWait},
		"within the delay":        {func(o *observation) { o.delay = time.Minute }, actionWait},
		"no missed renewal":       {func(o *observation) { o.leaseIdleFor = 11 * s }, actionWait},
		"relayed":                 {func(o *observation) { o.relayed, o.silentFor = true, time.Hour }, actionWait},
		"held":                    {func(o *observation) { o.held = true }, actionWait},
		"survey incomplete":       {func(o *observation) { o.surveying = true }, actionWait},
		"slow renewals":           {func(o *observation) { o.status.RenewInterval = time.Minute }, actionWait},
		"planned reboot":          {func(o *observation) { o.restarting = true }, actionIgnore},
		"one of two":              {func(o *observation) { o.remaining = 1 }, actionEvict},
		"two of three":            {func(o *observation) { o.lostTogether, o.remaining = 2, 1 }, actionSuspend},
		"two of four":             {func(o *observation) { o.lostTogether, o.remaining = 2, 2 }, actionSuspend},
		"two of five":             {func(o *observation) { o.lostTogether, o.remaining = 2, 3 }, actionEvict},
		"cold start":              {func(o *observation) { o.wasOnline, o.status.MarkedLost = false, false }, actionWait},
		"overdue after a restart": {func(o *observation) { o.restarting, o.silentFor = true, restartGrace }, actionReport},
		"never seen, and overdue": {func(o *observation) {
			o.wasOnline, o.status.MarkedLost, o.silentFor = false, false, bootGrace
		}, actionEvict},
		"never seen, but Ready": {func(o *observation) {
			o.wasOnline, *o.status, o.silentFor = false, admin.NodeStatus{}, time.Hour
		}, actionWait},
		"resumed after a restart": {func(o *observation) { o.wasOnline = false }, actionEvict},
		"marked by Kubernetes":    {func(o *observation) { o.status.MarkedLost = false }, actionEvict},
		"just fell silent": {func(o *observation) {
			*o.status, o.silentFor, o.leaseIdleFor, o.withdrawn = admin.NodeStatus{}, 5*s, 5*s, false
		}, actionWithdraw},
		"fell silent after its agent": {func(o *observation) {
			*o.status, o.leaseIdleFor, o.outlivedSuspicion = admin.NodeStatus{}, 11*s, true
		}, actionWait},
	} {
		t.Run(name, func(t *testing.T) {
			o := observation{
				delay: 5 * s, silentFor: 30 * s, wasOnline: true, lostTogether: 1, remaining: 2,
				status:       &admin.NodeStatus{Unreachable: true, MarkedLost: true, Tainted: true, RenewInterval: 10 * s},
				leaseIdleFor: 12 * s, withdrawn: true,
			}
			test.change(&o)
			require.Equal(t, test.want, decide(o))
		})
	}
}

func TestDecide_ActsOnlyOnEvidence(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		seconds := func(name string, least, most int) time.Duration {
			return time.Duration(rapid.IntRange(least, most).Draw(t, name)) * time.Second
		}
		flag := func(name string) bool { return rapid.Bool().Draw(t, name) }
		o := observation{
			delay: seconds("delay", 1, 30), silentFor: seconds("silent", 0, 300),
			wasOnline: flag("was online"), restarting: flag("restarting"),
			lostTogether: rapid.IntRange(1, 4).Draw(t, "lost"), remaining: rapid.IntRange(1, 6).Draw(t, "remaining"),
			status: &admin.NodeStatus{
				Unreachable: flag("unreachable"), MarkedLost: flag("marked"), Tainted: flag("tainted"),
				RenewInterval: seconds("interval", -1, 20),
			},
			leaseIdleFor: seconds("idle", 0, 120),
			relayed:      flag("relayed"), outlivedSuspicion: flag("outlived"), withdrawn: flag("withdrawn"),
			held: flag("held"), surveying: flag("surveying"),
		}
		next := decide(o)
		if !next.isWrite() {
			return
		}
		require.False(t, o.restarting || o.held || o.surveying)
		require.GreaterOrEqual(t, o.silentFor, o.delay)
		require.True(t, o.lostTogether == 1 || o.lostTogether < o.remaining)
		if !o.wasOnline && !o.status.MarkedLost {
			require.True(t, o.status.Unreachable, "only Kubernetes marks a node that this agent has not seen")
			require.GreaterOrEqual(t, o.silentFor, bootGrace)
		}
		interval := max(o.status.RenewInterval, minRenewInterval)
		if next == actionEvict || o.relayed || o.outlivedSuspicion {
			require.Greater(t, o.leaseIdleFor, interval)
		}
		if next == actionEvict {
			require.True(t, o.status.Unreachable && o.status.Tainted)
			require.True(t, !o.relayed || o.leaseIdleFor > 2*interval)
		}
	})
}
