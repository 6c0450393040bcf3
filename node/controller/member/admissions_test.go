package member

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/site/sitetest"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/roles"
)

type pendingList struct{ p2p.PendingList }

func (l *pendingList) PendingMachines() []p2p.PendingMachine { return l.List() }

func TestAdmissions_AnnouncesLateMembersOnce(t *testing.T) {
	var agent controllertest.Agent
	a := &Admissions{Env: agent.Env(nil), Machines: new(pendingList)}
	s := &site.Snapshot{View: sitetest.Site(t)}
	s.State.Names = map[roles.NodeID]string{}
	join := func(id roles.NodeID, admission roles.Admission) {
		s.State.Members = append(s.State.Members, roles.Member{ID: id, Admission: admission})
		_, err := a.Reconcile(t.Context(), s)
		require.NoError(t, err)
		s.State.Names[id] = fmt.Sprint("muster-", len(s.State.Members))
		_, err = a.Reconcile(t.Context(), s)
		require.NoError(t, err)
	}
	join("before-the-agent-started", roles.AdmittedOnLAN)
	join("by-another-coordinator", roles.AdmittedOnLAN)
	s.LeaderSince = time.Now()
	join("late", roles.AdmittedOnLAN)
	join("early", roles.AdmittedInFirstHour)
	require.Len(t, agent.Events(), 1)
	require.Contains(t, agent.Events()[0].Message, "muster-3 (ID late")
	require.Equal(t, "enrolled", agent.Events()[0].Kind)
}

func TestAdmissions_LimitsReportsOfPendingMachines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var agent controllertest.Agent
		pending := new(pendingList)
		a := &Admissions{Env: agent.Env(nil), Machines: pending}
		s := &site.Snapshot{View: sitetest.Site(t), LeaderSince: time.Now()}
		reported := func() int {
			result, err := a.Reconcile(t.Context(), s)
			require.NoError(t, err)
			return len(result.Conditions)
		}
		for range 3 {
			for i := range 10 {
				pending.Record(p2p.PendingMachine{ID: peer.ID(fmt.Sprint(i))})
			}
			require.Zero(t, reported(), "their links may not be verified yet")
			time.Sleep(pendingReportDelay)
			require.Equal(t, maxPendingReports, reported())
			time.Sleep(5 * time.Minute)
		}
		require.Len(t, agent.Events(), 1)
	})
}
