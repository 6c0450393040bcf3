package application

import (
	"context"
	"errors"
	"maps"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/helm"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// shop returns the charts db, mqtt and till with these contents.
func shop(db, mqtt, till string) []bundle.Chart {
	return []bundle.Chart{fakeChart("db", db), fakeChart("mqtt", mqtt), fakeChart("till", till)}
}

var runningV8 = map[string]string{"db": "8", "mqtt": "8", "till": "8"}

// withV8 runs a test in virtual time, on a site that has installed v8.
func withV8(t *testing.T, test func(*testing.T, *rig, *fakeHelm)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		cluster := newFakeHelm()
		r := newRig(t, cluster)
		r.begin("v8", shop("8", "8", "8")...)
		r.requireInstalled("v8")
		require.Equal(t, []string{"db 8", "mqtt 8", "till 8"}, cluster.takeApplied())
		test(t, r, cluster)
	})
}

func TestController_AppliesChangedChartsInOrder(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		r.begin("v9", shop("9", "8", "9")...)
		r.run(9 * time.Second)
		require.Equal(t, []string{"db 9"}, cluster.takeApplied(), "till waits until db is ready")
		require.Equal(t, condition.PodNotReady, r.facts.Rollout.ApplicationProgress.Code)
		r.run(testSoak)
		require.Equal(t, rollout.ModeTrial, r.state().Mode, "it has not soaked yet")
		r.requireInstalled("v9")
		require.Equal(t, []string{"till 9"}, cluster.takeApplied())
		require.Empty(t, r.conditions)
	})
}

func TestController_GivesAnOperatorTimeBeforeTheNextChart(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		r.begin("v9", shop("resource", "8", "9")...)
		r.run(operatorTime)
		require.Equal(t, []string{"db resource"}, cluster.takeApplied())
		r.requireInstalled("v9")
	})
}

func TestController_RollsBackACrashingPodAndNamesIt(t *testing.T) {
	for _, fault := range []string{"crash", "late-crash", "stateful-crash"} {
		t.Run(fault, func(t *testing.T) {
			withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
				r.begin("v9", shop("8", fault, "8")...)
				r.requireInstalled("v8")
				require.Equal(t, condition.PodRestarted, r.state().Reason.Code)
				require.Equal(t, "mqtt", r.state().Reason.Args["pod"])
				require.True(t, r.Snapshot().RolloutState.IsHalted())
				require.Equal(t, []string{"mqtt " + fault, "mqtt 8 without hooks"}, cluster.takeApplied())
			})
		})
	}
}

func TestController_RollsBackAllChartsWhenTheThirdFails(t *testing.T) {
	for fault, reason := range map[string]condition.Code{"crash": condition.PodRestarted, "bad-hook": condition.ChartFailed} {
		t.Run(fault, func(t *testing.T) {
			withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
				r.begin("v9", shop("9", "9", fault)...)
				r.requireInstalled("v8")
				require.Equal(t, reason, r.state().Reason.Code)
				require.Equal(t, runningV8, cluster.running)
				require.Contains(t, cluster.takeApplied(), "till 8 without hooks")
			})
		})
	}
}

func TestController_LeavesAFailedFirstApplicationInPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFakeHelm()
		r := newRig(t, cluster)
		r.begin("v1", shop("1", "crash", "1")...)
		r.run(2 * testDeadline)
		require.Equal(t, rollout.ModeFailed, r.state().Mode)
		require.Equal(t, []string{"db 1", "mqtt crash"}, cluster.takeApplied())
	})
}

func TestController_AcceptsAFirstApplicationThatStartsLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFakeHelm()
		r := newRig(t, cluster)
		r.begin("v1", shop("1", "restore", "1")...)
		r.run(2 * testDeadline)
		require.Equal(t, rollout.ModeFailed, r.state().Mode, "the operator is told meanwhile")
		r.restart()
		r.requireInstalled("v1")
		require.False(t, r.Snapshot().RolloutState.IsHalted())
		require.Equal(t, []string{"db 1", "mqtt restore", "till 1"}, cluster.takeApplied())
	})
}

func TestController_RepeatsNoTrialWhilePaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, newFakeHelm())
		r.begin("v1", shop("1", "restore", "1")...)
		r.decide(rollout.Hold{})
		r.run(5 * testDeadline)
		require.Equal(t, rollout.ModeFailed, r.state().Mode)
		require.EqualValues(t, 1, r.state().Attempt)
	})
}

func TestController_RepeatsALateTrialOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, newFakeHelm())
		r.begin("v1", shop("1", "restore", "restore")...)
		r.run(5 * testDeadline)
		require.Equal(t, rollout.ModeFailed, r.state().Mode)
		require.EqualValues(t, 2, r.state().Attempt)
	})
}

func TestController_RefusesAChartThatDoesNotRender(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		app := r.stage("v9", shop("9", "9", "invalid")...)
		r.run(time.Second)
		require.False(t, r.controller.HasCheckedTarget(r.Snapshot()), "no node may restart")
		require.Equal(t, condition.ChartInvalid, r.Snapshot().RolloutState.HaltReason[0].Code)

		r.decide(rollout.BeginTrial{Application: app}) // as if Helm had come with the OS image
		r.requireInstalled("v8")
		require.Equal(t, condition.ChartInvalid, r.state().Reason.Code)
		require.Empty(t, cluster.takeApplied())

		r.stage("v10", shop("9", "9", "9")...)
		require.False(t, r.controller.HasCheckedTarget(r.Snapshot()))
		r.run(time.Second)
		require.True(t, r.controller.HasCheckedTarget(r.Snapshot()))
	})
}

func TestController_BlamesNobodyForAnOutage(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		r.begin("v9", shop("9", "8", "8")...)
		r.run(5 * time.Second)
		cluster.outage = errors.New("connection refused")
		for range 20 {
			time.Sleep(time.Minute)
			require.Error(t, r.step(t.Context()))
		}
		cluster.outage, cluster.since["db"] = nil, time.Now() // the pods start again too
		r.requireInstalled("v9")
	})
}

func TestController_FinishesAfterARestartAtAnyTime(t *testing.T) {
	for delay := time.Duration(0); delay < testDeadline+time.Minute; delay += 17 * time.Second {
		withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
			r.begin("v9", shop("9", "9", "crash")...)
			r.run(delay)
			r.restart()
			r.requireInstalled("v8")
			require.Equal(t, runningV8, cluster.running, delay)
		})
	}
}

func TestController_StopsHelmWhenItsGoalIsWithdrawn(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		r.begin("v9", shop("9", "8", "8")...)
		before := maps.Clone(cluster.releases)
		cluster.beforeApply = func(ctx context.Context) error {
			// Another coordinator rolls back meanwhile, and then this Helm writes an object, but not its record.
			r.decide(rollout.FailApplication{Desired: r.Snapshot().RolloutState.DesiredApplication()})
			cluster.releases, cluster.running["db"] = before, "9"
			cluster.beforeApply = func(context.Context) error { return nil }
			<-ctx.Done()
			return ctx.Err()
		}
		r.requireInstalled("v8")
		require.Equal(t, runningV8, cluster.running)
	})
}

func TestController_ReappliesTheGoodApplicationAfterARestore(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		releases, running := maps.Clone(cluster.releases), maps.Clone(cluster.running)
		r.begin("v9", shop("9", "8", "9")...)
		r.requireInstalled("v9")
		cluster.releases, cluster.running = releases, running
		r.run(2 * time.Minute)
		require.Equal(t, map[string]string{"db": "9", "mqtt": "8", "till": "9"}, cluster.running)
		require.Empty(t, r.conditions)
	})
}

func TestController_KeepsAChartThatLeavesTheBundleUntilItIsUninstalled(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		v8 := r.state().Good
		for _, version := range []string{"v9", "v10"} {
			r.begin(version, fakeChart("till", version))
			r.requireInstalled(version)
			orphaned := condition.ReleasesOrphaned.New("version", version, "releases", "shop/db, shop/mqtt")
			require.Equal(t, orphaned.List(), r.conditions)
			require.Contains(t, r.Snapshot().RolloutState.KeptApplications(), v8, "it has their images")
		}
		r.begin("v11", fakeChart("till", "crash"))
		r.applications[r.state().Trial.Digest].Uninstall = []string{"shop/db"}
		r.requireInstalled("v10")
		require.Contains(t, cluster.running, "db", "the version has failed")

		r.begin("v12", fakeChart("till", "12"))
		r.applications[r.state().Trial.Digest].Uninstall = []string{"shop/db", "shop/mqtt", "shop/never-installed"}
		r.requireInstalled("v12")
		require.Equal(t, map[string]string{"till": "12"}, cluster.running)
		require.Empty(t, r.conditions)
		r.begin("v13", fakeChart("till", "12"))
		r.requireInstalled("v13")
		require.Empty(t, r.state().Retained)
	})
}

func TestController_RemovesAnAddedChartBeforeItRollsBack(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		r.begin("v9", append(shop("8", "8", "9"), fakeChart("ingress", "crash-webhook"))...)
		r.requireInstalled("v8")
		want := []string{"till 9", "ingress crash-webhook", "uninstall ingress", "till 8 without hooks"}
		require.Equal(t, want, cluster.takeApplied())

		r.stage("v8", shop("8", "8", "8")...)
		r.tryValues("till", "+store")
		r.requireInstalled("v8")
		require.True(t, cluster.keptCRDs, "v9 may have left newer ones")
		r.begin("v10", shop("8", "8", "10")...)
		r.requireInstalled("v10")
		require.False(t, cluster.keptCRDs)

		r.begin("v11", append(shop("8", "8", "10"), fakeChart("ingress", "11"))...)
		r.requireInstalled("v11")
		r.decide(rollout.Undo{})
		r.requireInstalled("v10")
		require.NotContains(t, cluster.running, "ingress")
	})
}

func TestController_RemovesWhatAFailedFirstApplicationLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, newFakeHelm())
		r.begin("v1", fakeChart("till", "1"), fakeChart("ingress", "crash-webhook"))
		r.run(2 * testDeadline)
		r.begin("v2", fakeChart("till", "2"))
		r.requireInstalled("v2")
	})
}

func TestController_AwaitsNoAddonsBeforeTheFirstCNI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFakeHelm()
		cluster.isInstallingAddons = true
		r := newRig(t, cluster)
		r.Publish(func(f *site.Facts) { f.Kubernetes.AwaitsFirstCNI = true })
		r.begin("v1", fakeChart("cni", "1"))
		r.run(testDeadline / 2)
		require.Len(t, cluster.takeApplied(), 1)
	})
}

func TestController_LetsANewSiteInstallItsAddonsUntilTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newFakeHelm()
		cluster.isInstallingAddons = true
		r := newRig(t, cluster)
		r.begin("v1", fakeChart("till", "1"))
		r.run(testDeadline)
		require.Empty(t, cluster.takeApplied())
		require.True(t, conditiontest.Has(r.conditions, condition.TypeRolloutProgressing.Pending("add-ons")))
		r.requireInstalled("v1")
	})
}

func TestController_WaitsOnlyIfThatCanHelp(t *testing.T) {
	for kind, want := range map[helm.FailureKind]struct {
		reason         condition.Code
		earliest, late time.Duration
	}{
		helm.Definite:     {condition.ChartFailed, 0, minRetryDelay},
		helm.NeedsReplace: {condition.ChartNeedsSetting, 0, minRetryDelay},
		helm.Unclassified: {condition.ChartFailed, 3 * minRetryDelay, time.Minute},
		helm.Pending:      {condition.ChartFailed, testDeadline, testDeadline + time.Minute},
	} {
		withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
			cluster.beforeApply = func(context.Context) error { return &helm.ChartError{Chart: "db", Kind: kind} }
			r.begin("v9", shop("9", "8", "8")...)
			r.run(want.earliest)
			require.Equal(t, rollout.ModeTrial, r.state().Mode, kind)
			r.run(want.late - want.earliest)
			require.Equal(t, want.reason, r.state().Reason.Code, kind)
		})
	}
}

func TestController_SeesHookThatFinishesJustBeforeDeadline(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		firstRun := sync.OnceValue(time.Now)
		cluster.beforeApply = func(context.Context) error {
			if time.Since(firstRun()) < testDeadline-time.Second {
				return &helm.ChartError{Chart: "db", Kind: helm.Pending}
			}
			return nil
		}
		r.begin("v9", shop("9", "8", "8")...)
		r.run(testDeadline)
		r.requireInstalled("v9")
	})
}

func TestController_GivesAChartItsOwnTimeout(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, _ *fakeHelm) {
		charts := shop("crash", "8", "8")
		charts[0].Timeout = bundle.Timeout(3 * testDeadline)
		r.begin("v9", charts...)
		r.run(3 * testDeadline)
		require.Equal(t, rollout.ModeTrial, r.state().Mode)
		r.requireInstalled("v8")
	})
}

func TestController_EndsARollbackThatFails(t *testing.T) {
	for name, breakIt := range map[string]func(*fakeHelm){
		"a pod crashes": func(cluster *fakeHelm) { cluster.running["mqtt"] = "crash" },
		"Helm fails":    func(cluster *fakeHelm) { cluster.running["mqtt"] = "webhook" },
	} {
		t.Run(name, func(t *testing.T) {
			withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
				r.begin("v9", shop("9", "8", "crash")...)
				r.run(20 * time.Second)
				breakIt(cluster)
				r.run(3 * testDeadline)
				require.Equal(t, rollout.ModeInstalled, r.state().Mode)
				require.True(t, r.state().Outcome().Has(condition.ApplicationRollbackFailed))
				cluster.running["mqtt"] = "8"
				r.run(3 * maxRetryDelay)
				require.Equal(t, runningV8, cluster.running)
				require.True(t, r.state().Outcome().Has(condition.ApplicationRolledBack))
			})
		})
	}
}

func TestValues_RollBackWhenTheyBreakTheApplication(t *testing.T) {
	for fault, reason := range map[string]condition.Code{
		"late-crash": condition.PodRestarted, "bad-hook": condition.ChartFailed, "invalid": condition.ChartInvalid,
	} {
		t.Run(fault, func(t *testing.T) {
			withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
				r.tryValues("till", fault)
				r.requireInstalled("v8")
				require.Equal(t, reason, r.state().Reason.Code)
				require.Contains(t, cluster.sensitive, fault, "a status may still quote the rejected values")
				require.Equal(t, runningV8, cluster.running)
				require.Equal(t, []condition.Code{condition.ValuesRejected}, r.state().Outcome().Codes())
				require.True(t, r.Snapshot().RolloutState.IsHalted())

				r.tryValues("till", "+store")
				r.requireInstalled("v8")
				require.Equal(t, "8+store", cluster.running["till"])
				require.Empty(t, r.conditions)
			})
		})
	}
}

func TestValues_ForAnUnknownChartAreReported(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, _ *fakeHelm) {
		r.tryValues("til", "+store")
		r.run(2 * time.Minute)
		require.Equal(t, condition.ValuesUnused.New("names", "til", "version", "v8", "charts", "db, mqtt, till").List(), r.conditions)
	})
}

func TestFailure_IsRetriedUntilTheDeadlineWhileANodeIsUnavailable(t *testing.T) {
	f := failure{count: maxHelmFailures}
	require.True(t, f.isFinal(time.Hour, false))
	require.False(t, f.isFinal(time.Hour, true))
	f.lasted = time.Hour
	require.True(t, f.isFinal(time.Hour, true))
}

func TestController_DeletesNoPodOfAnUnavailableNode(t *testing.T) {
	cluster := newFakeHelm()
	cluster.stuck = map[string]bool{"web-n1": true, "web-n2": true}
	objects := []workloads.Object{workload(workloads.Pod{Node: "n1", Stuck: true}, workloads.Pod{Node: "n2", Stuck: true})}
	require.NoError(t, newRig(t, cluster).controller.deleteStuckPods(t.Context(), objects, map[string]string{"n2": "id2"}))
	require.Equal(t, map[string]bool{"web-n2": true}, cluster.stuck)
}

func TestValues_RollBackWithTheirBundle(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		r.tryValues("till", "+old")
		r.requireInstalled("v8")
		cluster.accepted = nil
		r.stage("v9", shop("8", "8", "crash")...)
		r.tryValues("till", "+new")
		r.requireInstalled("v8")
		require.Equal(t, []string{"till 8+old", "till crash+new", "till 8+old without hooks"}, cluster.takeApplied())
		require.Empty(t, cluster.accepted)
	})
}

func TestValues_AreNotRemovedByACoordinatorThatLacksThem(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		r.tryValues("till", "+store")
		r.requireInstalled("v8")
		delete(r.values, "+store")
		r.restart()
		r.requireInstalled("v8")
		require.Equal(t, []condition.Code{condition.ValuesLost}, r.conditions.Codes())
		require.Equal(t, "8+store", cluster.running["till"])

		r.tryValues("till", "crash")
		r.requireInstalled("v8")
		require.Equal(t, condition.ValuesLost, r.state().RollbackProblem.Code, "the rollback ends")
	})
}

func TestTrial_OfAnUnchangedPairOnlyRepairs(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		cluster.repaired, cluster.accepted = nil, nil
		r.decide(rollout.BeginTrial{Application: r.state().Good})
		r.requireInstalled("v8")
		require.Empty(t, cluster.takeApplied())
		require.Equal(t, []string{"db", "mqtt", "till"}, cluster.repaired)
		require.Equal(t, cluster.repaired, cluster.accepted)
	})
}

func TestTrial_IsNotFailedByAFullDisk(t *testing.T) {
	for afterwards, want := range map[string]string{"9": "v9", "crash": "v8"} {
		withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
			r.fullNodes = []string{r.Snapshot().State.Names[r.Self]}
			cluster.beforeApply = func(context.Context) error { return &helm.ChartError{Chart: "db", Kind: helm.Definite} }
			r.begin("v9", shop(afterwards, "8", "8")...)
			r.run(3 * testDeadline)
			require.Equal(t, rollout.ModeTrial, r.state().Mode)
			require.True(t, r.conditions.Has(condition.ApplicationAwaitsSpace))

			r.fullNodes, cluster.beforeApply = nil, func(context.Context) error { return nil }
			r.requireInstalled(want)
		})
	}
}

func TestTrial_ReportsImagesThatTheBundleLacks(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, _ *fakeHelm) {
		r.begin("v9", shop("image", "8", "image")...)
		r.applications[r.state().Trial.Digest].Images = []bundle.Image{{Name: "docker.io/library/till:1"}}
		r.requireInstalled("v9")
		require.Equal(t, condition.ImagesNotInBundle.New("version", "v9", "images", "db:1").List(), r.conditions)
	})
}

func TestTrial_FailureIsNotExplainedByEveryFullDisk(t *testing.T) {
	withV8(t, func(t *testing.T, r *rig, cluster *fakeHelm) {
		full := []string{r.Snapshot().State.Names[r.Self]}
		t.Log("the node has none of the pods")
		r.fullNodes = full
		r.begin("v9", shop("8", "8", "crash")...)
		r.requireInstalled("v8")

		t.Log("the version fills the disk each time")
		cluster.beforeApply = func(context.Context) error {
			r.fullNodes = full
			return &helm.ChartError{Chart: "db", Kind: helm.Definite}
		}
		r.begin("v10", shop("10", "8", "8")...)
		for range 3 {
			r.fullNodes = nil
			r.run(time.Minute)
		}
		require.Equal(t, "v10", r.state().Failed.Version)
	})
}
