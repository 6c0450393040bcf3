package access

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

func TestApprovalExpirer_RemovesExpiredApprovals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := sitetest.NewLedger("a", decisions.NewView(1))
		let := func(id roles.NodeID, stay time.Duration) {
			key := roles.ApprovalKey(id)
			_, err := l.Propose(t.Context(), decisions.Txn{}.Set(key,
				sitetest.Record(t, key, 0, roles.Approval{By: string(id), TTLSteps: roles.ApprovalTTLSteps(stay)}).Value))
			require.NoError(t, err)
		}
		names := func() (all []string) {
			for _, o := range roles.All[roles.Approval](l.View(), roles.PrefixApproval) {
				all = append(all, o.By)
			}
			return all
		}
		var agent controllertest.Agent
		leader := func() *ApprovalExpirer {
			return &ApprovalExpirer{Env: agent.Env(l)}
		}
		// lead runs one coordinator for this many minutes.
		lead := func(o *ApprovalExpirer, leaderSince time.Time, minutes int) {
			for range minutes {
				time.Sleep(time.Minute)
				_, err := o.Reconcile(t.Context(), &site.Snapshot{View: l.View(), LeaderSince: leaderSince})
				require.NoError(t, err)
			}
		}

		first, leaderSince := leader(), time.Now()
		lead(first, leaderSince, 90) // earlier time is not deducted from later approvals
		let("day", 24*time.Hour)
		let("hour", time.Hour)
		lead(first, leaderSince, 60)
		require.Equal(t, []string{"day", "hour"}, names(), "an hour has passed, and not more")
		before := l.View().Index()
		lead(first, leaderSince, 60)
		require.Equal(t, []string{"day"}, names())
		require.Equal(t, before+1, l.View().Index(), "one ledger entry per hour")

		// A follower deducts nothing, and the next coordinator continues the countdown.
		time.Sleep(10 * time.Hour)
		second, leaderSince := leader(), time.Now()
		lead(second, leaderSince, 22*60)
		require.Equal(t, []string{"day"}, names())
		lead(second, leaderSince, 60)
		require.Empty(t, names())

		// Time without quorum is deducted once quorum returns.
		let("late", 2*time.Hour)
		l.NoQuorum = true
		time.Sleep(3 * time.Hour)
		_, err := second.Reconcile(t.Context(), &site.Snapshot{View: l.View(), LeaderSince: leaderSince})
		require.Error(t, err)
		l.NoQuorum = false
		lead(second, leaderSince, 1)
		require.Empty(t, names())
	})
}

func TestApprovalExpirer_WithdrawsApprovalsOfFormerAdmins(t *testing.T) {
	approval := func(machine, user roles.NodeID) roles.Entry {
		return sitetest.Record(t, roles.ApprovalKey(machine), 1, roles.Approval{User: user, Machines: 1, TTLSteps: 9})
	}
	l := sitetest.NewLedger("a", decisions.NewView(1,
		sitetest.Record(t, roles.UserKey("ada"), 1, roles.User{Name: "ada", Level: roles.LevelAdmin}),
		sitetest.Record(t, roles.UserKey("bob"), 1, roles.User{Name: "bob", Level: roles.LevelViewer}),
		approval("1", ""), approval("2", "ada"), approval("3", "bob"), approval("4", "removed")))
	expirer := &ApprovalExpirer{Env: controllertest.Env(l)}
	_, err := expirer.Reconcile(t.Context(), &site.Snapshot{View: l.View(), LeaderSince: time.Now()})
	require.NoError(t, err)
	require.Len(t, l.View().List(roles.PrefixApproval), 2)
	require.Positive(t, l.View().IndexOf(roles.ApprovalKey("1")))
	require.Positive(t, l.View().IndexOf(roles.ApprovalKey("2")))
}
