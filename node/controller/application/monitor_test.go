package application

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

func (r *rig) check() health.Result {
	results, _ := r.controller.Health()
	return results[api.CheckApplication]
}

func TestMonitor_RecordsALastingFailureWithoutRollingBack(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		index := r.Ledger.View().Index()
		cluster.running["mqtt"] = "crash"
		r.run(health.SuccessLifetime)
		require.Equal(t, api.CheckFailing, r.check().State)
		require.Contains(t, r.check().Causes[0].String(), "mqtt")

		r.restart()
		require.Equal(t, api.CheckUnknown, r.check().State)
		r.run(2 * testDeadline)
		require.Equal(t, api.CheckFailing, r.check().State)
		require.Equal(t, index, r.Ledger.View().Index())
		require.Empty(t, cluster.takeApplied())

		cluster.running["mqtt"] = "8"
		r.run(2 * health.RetryInterval)
		require.Equal(t, api.CheckPassing, r.check().State)
		time.Sleep(health.SuccessLifetime)
		require.Equal(t, api.CheckUnknown, r.check().State, "the controller has stopped")
	})
}

func TestMonitor_IgnoresShortOutages(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		for second := range 600 {
			cluster.running["mqtt"] = "8"
			if second%67 < 15 {
				cluster.running["mqtt"] = "crash"
			}
			r.run(time.Second)
			require.Equal(t, api.CheckPassing, r.check().State)
		}
	})
}

func TestMonitor_OnlyReadsTwiceAMinute(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		cluster.observed = 0
		r.run(10 * time.Minute)
		require.LessOrEqual(t, cluster.observed, 22*len(runningV8))
		cluster.stuck["db"] = true
		r.run(10 * time.Minute)
		require.True(t, cluster.stuck["db"], "it deletes no pod")
	})
}

func TestTrial_IgnoresWhatWasBrokenAndIsUnchanged(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		cluster.running["mqtt"] = "crash"
		r.begin("v9", shop("8", "8", "9")...)
		r.run(time.Minute)
		r.restart() // the baseline is in the ledger
		r.requireInstalled("v9")
		require.Equal(t, api.CheckFailing, r.check().State, "it is still reported")

		r.begin("v10", shop("8", "crash-10", "9")...)
		r.requireInstalled("v9")
	})
}

func TestTrial_FailsIfAPublishedPortStopsAnswering(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, _ *fakeHelm) {
		r.begin("v9", shop("8", "8", "9")...)
		r.run(5 * time.Second)
		r.portProblem = condition.VIPNotAnswering.New("service", "till", "error", "connection refused")
		r.run(3 * testDeadline)
		require.Contains(t, r.state().Reason.String(), "connection refused")
		require.True(t, r.state().Outcome().Has(condition.ApplicationRollbackFailed), "v8 does not answer either")
		r.portProblem = condition.Condition{}
		r.requireInstalled("v8")
		require.True(t, r.state().Outcome().Has(condition.ApplicationRolledBack))
	})
}

func TestTrial_RequiresABrokenWorkloadWhoseImageItChanges(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		cluster.running["till"] = "image-crash"
		r.begin("v9", shop("8", "8", "8")...)
		image := bundle.Image{Name: "docker.io/library/till:1", Manifest: bundle.Blob{Digest: hashOf("fix")}}
		r.applications[r.state().Trial.Digest].Images = []bundle.Image{image}
		r.requireInstalled("v8")
	})
}

func TestTrial_FailureIsNotExplainedByTheTrialThatItReplaces(t *testing.T) {
	withV8(t, func(_ *testing.T, r *rig, _ *fakeHelm) {
		r.begin("v9", shop("8", "8", "crash")...)
		r.run(20 * time.Second)
		r.begin("v10", shop("10", "8", "crash")...)
		r.requireInstalled("v8")
	})
}

func TestTrial_FailureIsNotExplainedByItsOwnOS(t *testing.T) {
	for before, want := range map[string]string{"8": "v8", "crash": "v9"} {
		withV8(t, func(_ *testing.T, r *rig, cluster *fakeHelm) {
			app := r.stage("v9", shop("8", "8", "9")...)
			target := r.Snapshot().RolloutState.Target
			target.Platforms = map[string]string{"linux/amd64": "sha256:os"}
			r.decide(rollout.Start{Target: target, Origin: "test", Revision: "with an OS"})
			cluster.running["db"] = before
			r.run(time.Minute)
			r.decide(rollout.MarkStaged{ChangesOS: true})
			r.Publish(func(f *site.Facts) { f.Image = "sha256:os" })
			cluster.running["db"] = "crash"
			r.run(time.Minute)
			r.decide(rollout.BeginTrial{Application: app})
			r.run(testDeadline)
			r.requireInstalled(want)
		})
	}
}

func TestRepair_ToleratesNothingThatWasBroken(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		cluster.running["mqtt"] = "crash"
		r.begin("v9", shop("8", "8", "crash")...) // leaves a baseline
		r.requireInstalled("v8")
		cluster.takeApplied()
		cluster.repaired = nil
		r.decide(rollout.Repair{})
		r.requireInstalled("v8")
		require.Equal(t, []string{"db", "mqtt", "till"}, cluster.repaired)
		require.Empty(t, cluster.takeApplied())
		require.True(t, r.state().Outcome().Has(condition.ApplicationRepairFailed))

		cluster.running["mqtt"] = "8"
		r.run(2 * time.Minute)
		require.False(t, r.state().IsRepair)
	})
}

func TestMonitor_ReportsAnOutageOnlyIfNothingServes(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		isDownAfter := func(d time.Duration) bool {
			r.run(d)
			return r.facts.Rollout.ApplicationDown
		}
		cluster.stuck["mqtt"] = true
		require.False(t, isDownAfter(2*outageTime), "the till answers")
		r.portProblem = condition.VIPNotAnswering.New("service", "till", "error", "connection refused")
		require.False(t, isDownAfter(time.Minute))
		require.True(t, isDownAfter(outageTime))
		cluster.stuck["mqtt"] = false
		require.False(t, isDownAfter(2*health.RetryInterval), "only the probe fails")
	})
}

func TestTrial_EndsAfterAMinuteOnlyIfTheRequestWorkedBefore(t *testing.T) {
	for _, workedBefore := range []bool{true, false} {
		withV8(t, func(t *testing.T, r *rig, _ *fakeHelm) {
			r.controller.Deadline = time.Hour
			r.begin("v9", shop("8", "8", "9")...)
			if workedBefore {
				r.run(5 * time.Second)
			}
			r.portProblem = condition.ServiceFailing.New("service", "till", "error", "500")
			r.run(health.RequestDeadline - 5*time.Second)
			require.Zero(t, r.state().Reason)
			r.run(time.Minute)
			require.Equal(t, workedBefore, !r.state().Reason.IsZero())
		})
	}
}

func TestRecordHealth_TellsACrashLoopFromARollingUpdate(t *testing.T) {
	starting := workloads.Pod{NotReady: "it is starting", IsNew: true}
	for name, c := range map[string]struct {
		pods []workloads.Pod
		want api.CheckState
	}{
		"a rolling update":     {[]workloads.Pod{{}, starting}, api.CheckPassing},
		"no pod serves":        {[]workloads.Pod{starting}, api.CheckFailing},
		"a stuck pod":          {[]workloads.Pod{{}, starting, {NotReady: "its probe fails"}}, api.CheckFailing},
		"one crash":            {[]workloads.Pod{{IsFlapping: true}}, api.CheckPassing},
		"between two crashes":  {[]workloads.Pod{{IsFlapping: true, KeepsCrashing: true}}, api.CheckFailing},
		"the crashes are over": {[]workloads.Pod{{KeepsCrashing: true}}, api.CheckPassing},
	} {
		withV8(t, func(t *testing.T, r *rig, _ *fakeHelm) {
			r.run(time.Minute)
			r.controller.recordHealth(observation{charts: []chartState{{objects: []workloads.Object{workload(c.pods...)}}}})
			require.Equal(t, c.want, r.controller.Evidence.Latest().State, name)
		})
	}
}

func TestTrial_MustNotBreakARequestOutsideItsCharts(t *testing.T) {
	withV8(t, func(_ *testing.T, r *rig, _ *fakeHelm) {
		r.begin("v9", shop("8", "8", "9")...)
		r.run(5 * time.Second)
		r.otherProblem = condition.ServiceFailing.New("service", otherService, "error", "404")
		r.requireInstalled("v8")
		r.begin("v10", shop("8", "8", "10")...) // this time it failed before
		r.requireInstalled("v10")
	})
}
