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
		"one missed renewal":      {func(o *observation) { o.leaseIdleFor = 21 * s }, actionWait},
		"slow renewals":           {func(o *observation) { o.status.RenewInterval = time.Minute }, actionWait},
		"the node's clock is off": {func(o *observation) { o.leaseAge = -time.Hour }, actionEvict},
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
		"fresh Lease": {func(o *observation) {
			*o.status, o.leaseIdleFor, o.leaseAge = admin.NodeStatus{}, 0, 11*s
		}, actionWait},
		"old Lease at the first read": {func(o *observation) {
			*o.status, o.leaseIdleFor, o.leaseAge = admin.NodeStatus{}, 0, 12*s
		}, actionMark},
	} {
		t.Run(name, func(t *testing.T) {
			o := observation{
				delay: 5 * s, silentFor: 30 * s, wasOnline: true, lostTogether: 1, remaining: 2,
				status:       &admin.NodeStatus{Unreachable: true, MarkedLost: true, Tainted: true, RenewInterval: 10 * s},
				leaseIdleFor: 22 * s, leaseAge: 30 * s,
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
			leaseIdleFor: seconds("idle", 0, 120), leaseAge: seconds("age", -3600, 3600),
		}
		next := decide(o)
		if next != actionMark && next != actionEvict {
			return
		}
		require.False(t, o.restarting)
		require.GreaterOrEqual(t, o.silentFor, o.delay)
		require.True(t, o.lostTogether == 1 || o.lostTogether < o.remaining)
		if !o.wasOnline && !o.status.MarkedLost {
			require.Equal(t, actionEvict, next, "only Kubernetes marks a node that this agent has not seen")
			require.GreaterOrEqual(t, o.silentFor, bootGrace)
		}
		if next == actionEvict {
			require.True(t, o.status.Unreachable && o.status.Tainted)
			require.Greater(t, o.leaseIdleFor, 2*max(o.status.RenewInterval, minRenewInterval))
		}
		o.silentFor, o.leaseIdleFor = o.silentFor+time.Hour, o.leaseIdleFor+time.Hour
		require.Equal(t, next, decide(o), "a longer silence changes nothing")
	})
}
