package application

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/helm"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestMonitor_RecordsALastingFailureWithoutRollingBack(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		cluster.running["mqtt"] = "crash"
		r.run(failureThreshold * idleInterval)
		require.Equal(t, "mqtt", r.state().Problem.Args["pod"])

		index := r.Ledger.View().Index()
		r.restart()
		r.run(2 * testDeadline)
		require.Equal(t, index, r.Ledger.View().Index(), "neither more restarts nor a new coordinator change it")
		require.Equal(t, rollout.ModeInstalled, r.state().Mode)
		require.False(t, r.Snapshot().RolloutState.IsHalted())
		require.Empty(t, cluster.takeApplied())

		cluster.running["mqtt"] = "8"
		r.run(successThreshold * idleInterval)
		require.Zero(t, r.state().Problem)
	})
}

func TestMonitor_IgnoresShortOutages(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		index := r.Ledger.View().Index()
		for range 3 {
			cluster.running["mqtt"] = "crash"
			r.run((failureThreshold - 1) * idleInterval)
			cluster.running["mqtt"] = "8"
			r.run(successThreshold * idleInterval)
		}
		require.Equal(t, index, r.Ledger.View().Index())
	})
}

func TestMonitor_OnlyReadsOnceAMinute(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		cluster.observed, cluster.stuck["db"] = 0, true
		r.run(10 * time.Minute)
		require.Equal(t, 10*len(runningV8), cluster.observed)
		require.True(t, cluster.stuck["db"], "it deletes no pod")
	})
}

func TestMonitor_ExcusesAPlannedRestartButNotALostNode(t *testing.T) {
	r := newRig(t, newFakeHelm())
	r.decide(rollout.BeginTrial{Application: rollout.Application{Digest: "8"}})
	r.decide(rollout.PassApplication{Desired: r.Snapshot().RolloutState.DesiredApplication()})
	db := workload(helm.Pod{Node: "n2", NotReady: "the node is offline", Terminating: true})
	observe := func() {
		for range failureThreshold {
			objects := []helm.Object{{Kind: "Cluster", NotReady: "a replica is missing", OwnedPods: db.Pods}, db}
			o := observation{
				charts: []chartState{{name: "db", objects: objects}}, unavailable: map[string]string{"n2": "id2"},
			}
			require.NoError(t, r.controller.monitor(t.Context(), r.Snapshot(), o))
		}
	}
	r.decide(rollout.GrantLease{ID: "id2"})
	observe()
	require.Zero(t, r.state().Problem)
	r.decide(rollout.ReleaseLease{ID: "id2"})
	observe()
	require.Equal(t, db.Pods[0].Name, r.state().Problem.Args["pod"])
}

func TestMonitor_CountsFailuresAcrossASingleSuccess(t *testing.T) {
	var m monitor
	for _, isHealthy := range []bool{false, true, false, true} {
		require.False(t, m.isLasting(isHealthy))
	}
	require.True(t, m.isLasting(false))
}
