package lab

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

func TestWaitUntil_RejectsUnknownMilestone(t *testing.T) {
	require.ErrorIs(t, new(Lab).WaitUntil(t.Context(), "healthy", time.Minute, nil), ErrUsage)
}

func TestWaiter_PrintsChangesWithTimeSinceItsStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, timeline := &node{Name: "n1", AgentStarted: time.Now()}, newTimeline(&state{})
		time.Sleep(time.Minute) // the lab runs before the wait begins

		var progress strings.Builder
		w := new(Lab).newWaiter(MilestoneReady, timeline, &progress)
		joining := api.Node{Path: api.PathSelf, Phase: api.PhaseJoining}
		ready := api.Node{Path: api.PathSelf, Phase: api.PhaseRunning, Role: "master", Address: "10.1.0.1", Ready: true}
		for _, row := range []api.Node{joining, joining, ready} {
			require.False(t, w.isDone(n))
			time.Sleep(time.Second)
			w.record(n, []api.Node{row}, 1)
		}
		require.True(t, w.isDone(n))
		w.finish()

		require.Equal(t, ""+
			"    1.0s  n1   joining, 1 of 1 nodes reachable\n"+
			"    3.0s  n1   running, 1 of 1 nodes reachable, master, 10.1.0.1, ready\n"+
			"    3.0s  all nodes: ready\n", progress.String())
		require.Equal(t, map[Milestone]float64{MilestoneSeen: 61, MilestoneRoles: 63, MilestoneReady: 63}, timeline.Site,
			"the timeline counts from the start of the agents")
	})
}
