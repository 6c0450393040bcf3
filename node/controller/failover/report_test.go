package failover

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func TestController_PublishesConditionsOnlyAsCoordinator(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		r.nodes["w1"].stateful = []string{"default/db-0"}
		r.cutPower("w1")
		r.run(time.Minute)
		require.Equal(t, []condition.Code{condition.StatefulPodsStranded, condition.WorkloadsFailedOver}, r.facts.Failover.Codes())

		r.snapshot.LeaderSince = time.Time{}
		r.run(time.Second)
		require.Empty(t, r.facts.Failover)
	})
}

func TestController_TellsCoordinatorWhichSuspectsAnswer(t *testing.T) {
	runRig(t, func(t *testing.T, r *rig) {
		answering := func(after time.Duration) []roles.NodeID {
			r.run(after)
			return r.facts.Answering
		}
		r.snapshot.LeaderSince, r.nodes["w1"].isAccused = time.Time{}, true
		require.Empty(t, answering(transientSuspicion))
		require.Equal(t, []roles.NodeID{r.ids["w1"]}, answering(probeInterval))
		r.cutPower("w1")
		require.Empty(t, answering(5*time.Second))
	})
}

func TestReport_PutsActionsFirstAndDelaysChangedArguments(t *testing.T) {
	var r report
	failedWith := func(err string) condition.List {
		return condition.List{condition.WorkloadsFailedOver.New(), condition.TypeWorkloadFailover.Warning("failed", "error", err)}
	}
	require.NotNil(t, r.update(failedWith("refused"), nil))
	require.Nil(t, r.update(failedWith("timeout"), nil))
	r.at = r.at.Add(-settledInterval)
	var f site.Facts
	r.update(failedWith("timeout"), nil)(&f)
	conditiontest.Match(t, condition.TypeWorkloadFailover.Warning("failed", "error", "timeout"), f.Failover[0])
	require.NotNil(t, r.update(nil, nil))
}

func TestRemoteConditions_ComeOnlyFromLiveMasters(t *testing.T) {
	lan := controllertest.NewLANSite(t)
	lan.Join("w1", roles.Worker)
	lan.Join("w2", roles.Worker)
	lost := condition.WorkloadsFailedOver.New().About(string(lan.ID("w2"))).List()
	for _, name := range []string{"m1", "m2", "w1"} {
		lan.Publish(name, site.Facts{Hostname: name, Failover: lost})
	}
	seenBy := func(reader, online string) condition.List {
		s := *lan.SnapshotOf(online)
		s.Self = lan.ID(reader)
		return RemoteConditions(&s)
	}
	require.Equal(t, lost, seenBy("w1", "m1"))
	require.Empty(t, seenBy("m1", "w1"), "a worker and an offline master")
	require.Empty(t, seenBy("m1", "m1"), "its own")
	require.Empty(t, seenBy("w2", "m1"), "about itself")
}
