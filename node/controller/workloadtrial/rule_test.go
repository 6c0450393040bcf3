package workloadtrial

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestRule_AssessesEachWorkloadByItsOwnPods(t *testing.T) {
	const fourthCrash = 70 * time.Second
	addon := func(w *workloads.Workload) { w.IsAddon = true }
	stateful := func(w *workloads.Workload) { w.Kind = "StatefulSet" }
	failedJob := func(w *workloads.Workload) { w.IsAddon, w.NotReady = true, "its Job has failed" }
	wants := func(n int) func(*workloads.Workload) { return func(w *workloads.Workload) { w.Wanted = n } }
	onlyClaims := func(w *workloads.Workload) { w.ClaimsVersion = w.Version }
	for name, tc := range map[string]struct {
		pods         int        // of web in the baseline, in which db has one
		before, site func(*rig) // before and after the trial has begun
		workloads    func(since) all
		want         outcome
		lastPodOn    string
	}{
		"ready on a changed node": {pods: 1, workloads: always(deployment(1, readyOn("new"))), want: outcome{goesOn, settleTime}},
		"not on a changed node":   {pods: 1, workloads: always(deployment(1, readyOn("old"))), want: outcome{goesOn, 0}},
		"removed":                 {pods: 1, workloads: always(), want: outcome{goesOn, 0}},
		"scaled to zero":          {pods: 2, workloads: always(deployment(1)), want: outcome{goesOn, 0}},
		"scaled down":             {pods: 5, workloads: always(deployment(1, readyOn("old"))), want: outcome{goesOn, 0}},
		"scaled up, in a full cluster": {
			pods: 1, workloads: always(deployment(1, readyOn("old"), unreadyOn("new"), unschedulable())), want: outcome{goesOn, 0},
		},
		"changed by its owner": {
			workloads: func(d since) all { return all{deployment(9, crashingOn("new", d))} }, want: outcome{goesOn, 0},
		},
		"changed by its owner, with one pod left": {
			workloads: func(d since) all { return all{deployment(9, crashingOn("new", d), readyOn("old"))} },
			want:      outcome{goesOn, 0}, lastPodOn: "old",
		},
		"exempted meanwhile": {
			pods: 2, want: outcome{goesOn, 0},
			workloads: func(d since) all {
				return all{with(deployment(1, crashingOn("new", d), readyOn("old")), func(w *workloads.Workload) { w.IsExempt = true })}
			},
		},
		"stopped for its node's reboot": {
			pods: 1, site: func(r *rig) { r.boots["new"] = epoch.Add(time.Second) }, want: outcome{goesOn, settleTime},
			workloads: always(deployment(1, workloads.Pod{Node: "new", Restarts: 1, Crash: workloads.Crash{At: epoch, RanFor: time.Hour}})),
		},
		"crashing until its database answers": {
			pods: 1, want: outcome{goesOn, 130*time.Second + settleTime},
			workloads: func(d since) all {
				p := crashingOn("new", min(d, 30*time.Second))
				if d >= fourthCrash { // this attempt succeeds
					p.NotReady = ""
				}
				if d >= fourthCrash+time.Minute {
					p.Crash = workloads.Crash{}
				}
				return all{deployment(1, p)}
			},
		},
		"slow to start": {
			pods: 1, want: outcome{goesOn, 5*time.Minute + settleTime},
			workloads: func(d since) all {
				if d < 5*time.Minute {
					return all{deployment(1, unreadyOn("new"))}
				}
				return all{deployment(1, readyOn("new"))}
			},
		},

		"no capacity while a node drains": {pods: 1, site: drainOld, workloads: always(deployment(1, unschedulable())), want: outcome{finishes, 0}},
		"crashing while its database waits for the drained node": {
			pods: 1, site: drainOld, want: outcome{finishes, 0},
			workloads: func(d since) all { return all{deployment(1, crashingOn("new", d)), deployment(2, unschedulable())} },
		},
		"a database takes long to shut down": {
			pods: 1, site: drainOld, want: outcome{finishes, 0},
			workloads: always(with(deployment(2, workloads.Pod{Node: "old", Terminating: true}), stateful)),
		},
		"unready while one shard waits for the drained node": {
			pods: 1, site: drainOld, want: outcome{finishes, stallTime},
			workloads: always(deployment(1, unreadyOn("spare")), with(deployment(2, readyOn("spare"), unschedulable()), stateful)),
		},
		"an add-on with a pod that never had a node": {
			pods: 1, site: upgradeOld, workloads: always(with(deployment(1, readyOn("spare"), unschedulable()), addon)), want: outcome{goesOn, 0},
		},
		"its owner's update is stuck": {
			want:      outcome{goesOn, 0},
			workloads: always(with(deployment(9, readyOn("old"), unpulledOn("new")), func(w *workloads.Workload) { w.IsUpdating = true })),
		},
		"an operator has no pod while a node drains": {
			site: drainOld, workloads: always(with(deployment(1), onlyClaims)), want: outcome{finishes, 0},
		},
		"one replica waits for the drained node": {
			pods: 2, site: drainOld, workloads: always(deployment(1, readyOn("spare"), unschedulable())), want: outcome{goesOn, 0},
		},
		"a StatefulSet creates no pod until another has a node": {
			pods: 3, site: drainOld, workloads: always(with(deployment(1, readyOn("spare"), unschedulable()), wants(3))), want: outcome{goesOn, 0},
		},

		"crashing": {
			pods: 2, workloads: func(d since) all { return all{deployment(1, crashingOn("new", d), readyOn("old"))} },
			want: outcome{rollsBack, fourthCrash}, lastPodOn: "old",
		},
		"crashing while the next node drains": {
			pods: 1, site: drainOld, workloads: func(d since) all { return all{deployment(1, crashingOn("new", d))} },
			want: outcome{rollsBack, fourthCrash},
		},
		"crashing, beside a workload that never had a node": {
			pods: 1, site: func(r *rig) { r.served = map[string]bool{}; drainOld(r) }, want: outcome{rollsBack, fourthCrash},
			workloads: func(d since) all { return all{deployment(1, crashingOn("new", d)), deployment(9, unschedulable())} },
		},
		"crashing, which makes another workload unready": {
			pods: 1, want: outcome{rollsBack, fourthCrash},
			workloads: func(d since) all { return all{deployment(2, unreadyOn("new")), deployment(1, crashingOn("new", d))} },
		},
		"crashing 80 s after each start": {
			pods: 1, want: outcome{rollsBack, 80 * time.Second},
			workloads: func(d since) all { return all{deployment(1, crashingEvery(80*time.Second, "new", d+80*time.Second))} },
		},
		"never ready": {
			pods: 2, workloads: always(deployment(1, unreadyOn("new"), readyOn("old"))), want: outcome{rollsBack, deadline},
		},
		"its pods are never created": {pods: 1, workloads: always(with(deployment(1), wants(1))), want: outcome{rollsBack, deadline}},
		"a pod fits nowhere any more": {
			pods: 2, workloads: always(deployment(1, readyOn("old"), unschedulable())), want: outcome{rollsBack, deadline},
		},
		"an add-on before a master has the change": {workloads: always(with(deployment(1), failedJob)), want: outcome{goesOn, 0}},
		"an add-on afterwards":                     {site: upgradeOld, workloads: always(with(deployment(1), failedJob)), want: outcome{rollsBack, deadline}},
		"an add-on whose new image is missing": {
			pods: 1, site: upgradeOld, workloads: always(with(deployment(1, unpulledOn("spare")), addon)), want: outcome{rollsBack, deadline},
		},

		"crashing on an unchanged node too": {
			pods: 2, workloads: func(d since) all { return all{deployment(1, crashingOn("new", d), crashingOn("old", d))} },
			want: outcome{waitsDegraded, stallTime},
		},
		"unready on an unchanged node": {
			pods: 2, workloads: always(deployment(1, readyOn("new"), unreadyOn("old"))), want: outcome{waits, stallTime},
		},
		"crashing on a node that a late one has nothing to do with": {
			pods: 1, site: func(r *rig) { upgradeOld(r); r.in.State.Trial.IsLate = true },
			workloads: func(d since) all { return all{deployment(1, crashingOn("old", d))} }, want: outcome{waitsDegraded, stallTime},
		},
		"an operator has no pod any more": {
			workloads: always(with(deployment(1), onlyClaims)), want: outcome{waitsDegraded, stallTime},
		},
		"the sole replica cannot pull": {
			pods: 1, site: drainOld, workloads: always(deployment(1, unpulledOn("new"))), want: outcome{waitsForImage, stallTime},
		},
		"one of two cannot pull": {
			pods: 2, workloads: always(deployment(1, unpulledOn("new"), readyOn("old"))), want: outcome{waits, stallTime}, lastPodOn: "old",
		},
		"it cannot pull, and the gates are skipped": {
			pods: 2, site: func(r *rig) { r.in.State.SkipsGates = true },
			workloads: always(deployment(1, unpulledOn("new"), readyOn("old"))), want: outcome{goesOn, stallTime},
		},
		"it crashes, and the gates are skipped": {
			pods: 1, site: func(r *rig) { r.in.State.SkipsGates = true },
			workloads: func(d since) all { return all{deployment(1, crashingOn("new", d))} }, want: outcome{rollsBack, fourthCrash},
		},
		"the answer is unreadable": {
			site: func(r *rig) { r.err = errors.New("unexpected EOF") }, workloads: always(), want: outcome{waitsForAnswer, stallTime},
		},
		"the answer is unreadable, and the gates are skipped": {
			site:      func(r *rig) { r.err, r.in.State.SkipsGates = errors.New("unexpected EOF"), true },
			workloads: always(), want: outcome{goesOn, stallTime},
		},

		"on a node that was offline before": {
			pods: 2, before: loseSpare, workloads: always(deployment(1, readyOn("old"), unreadyOn("spare"))), want: outcome{goesOn, 0},
		},
		"on a node that is lost": {
			pods: 2, site: loseSpare, workloads: always(deployment(1, readyOn("old"), readyOn("spare"))), want: outcome{waitsForNode, stallTime},
		},
		"its volume is on a node that is lost": {
			pods: 1, site: loseSpare, workloads: always(deployment(1, unschedulable())), want: outcome{waitsForNode, stallTime},
		},
		"failed over from a node that is lost": {
			pods: 1, site: loseSpare, workloads: always(deployment(1, readyOn("old"), readyOn("spare"))), want: outcome{goesOn, 0},
		},
		"its volume is on a node that was removed": {
			pods: 2, site: removeSpare, workloads: always(deployment(1, readyOn("old"), unschedulable())), want: outcome{goesOn, 0},
		},
		"on a node that is lost and on hold": {
			pods: 1, workloads: always(deployment(1, readyOn("spare"))), want: outcome{goesOn, 0},
			site: func(r *rig) { loseSpare(r); r.in.State.Holds = map[string]rollout.HoldInfo{"spare": {}} },
		},
		"on a node that is lost, and whose hold has expired": {
			pods: 1, workloads: always(deployment(1, readyOn("spare"))), want: outcome{waitsForNode, stallTime},
			site: func(r *rig) {
				loseSpare(r)
				r.in.State.Holds = map[string]rollout.HoldInfo{"spare": {Until: epoch}}
				r.in.Now = epoch.Add(time.Second)
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var prepare []func(*rig)
			if tc.before != nil {
				prepare = append(prepare, tc.before)
			}
			r := newRig(rollout.Members{1: tc.pods, 2: 1}, prepare...)
			if r.observe = tc.workloads; tc.site != nil {
				tc.site(r)
			}
			a, got := r.run()
			require.Equal(t, tc.want, got, a.Wait)
			require.Equal(t, tc.lastPodOn, a.LastPods["old"].Args["node"])
			if got.row == rollsBack {
				require.Equal(t, "new", a.Suspect.Node)
				require.Equal(t, "Deployment shop/web", a.Failure.Args["workload"])
			}
		})
	}
}

func TestRule_AssessesARequestLikeAWorkload(t *testing.T) {
	const minute = time.Minute + step // the first failure counts for less than a step
	expired := condition.ServiceCertificateInvalid.New("service", "web", "error", "expired")
	for name, tc := range map[string]struct {
		site    func(*rig)
		problem condition.Condition
		on      []string
		until   time.Duration // when the request succeeds again; zero is never
		want    outcome
	}{
		"it succeeds":                        {want: outcome{goesOn, 0}},
		"a pod on the changed node fails it": {problem: errorResponse, on: []string{"new"}, want: outcome{rollsBack, minute}},
		"no pod fails it":                    {problem: errorResponse, want: outcome{rollsBack, minute}},
		"it fails after a drain":             {site: drainOld, problem: errorResponse, on: []string{"new"}, want: outcome{rollsBack, minute}},
		"a drained node explains it":         {site: drainOld, problem: errorResponse, want: outcome{goesOn, 0}},
		"an unchanged node shares it":        {problem: errorResponse, on: []string{"new", "old"}, want: outcome{waitsDegraded, stallTime}},
		"a lost node may explain it":         {site: loseSpare, problem: errorResponse, want: outcome{waitsDegraded, stallTime}},
		"its certificate has expired":        {problem: expired, want: outcome{waitsDegraded, stallTime}},
		"it recovers":                        {problem: errorResponse, until: 25 * time.Second, want: outcome{goesOn, 40 * time.Second}},
		"it failed before, or was edited": {
			site: func(r *rig) { delete(r.in.State.Trial.Baseline, requestKey) }, problem: errorResponse, want: outcome{goesOn, 0},
		},
	} {
		r := newRig(rollout.Members{requestKey: 0})
		r.respond = func(d since) health.Response {
			if tc.until > 0 && d >= tc.until {
				return health.Response{}
			}
			return health.Response{Problem: tc.problem, FailingOn: tc.on}
		}
		if tc.site != nil {
			tc.site(r)
		}
		_, got := r.run()
		require.Equal(t, tc.want, got, name)
	}
}

func TestRule_NamesACrashBeforeAnUnreadyPod(t *testing.T) {
	r := newRig(rollout.Members{1: 1, 2: 1})
	r.observe = always(deployment(1, unreadyOn("new")), deployment(2, crashingOn("new", 0)))
	require.Equal(t, "Deployment shop/db", r.assessOnce().Wait.Args["workload"])
}

// Otherwise the wait would end the drain, the member would recover, and the next drain would stop it again.
func TestRule_LetsRestartFinishForADependencyOutsideTheBaseline(t *testing.T) {
	r := newRig(rollout.Members{1: 1})
	r.observe = always(deployment(1, readyOn("spare")), deployment(9, readyOn("old")))
	r.assessOnce()
	drainOld(r)
	r.observe = always(deployment(1, unreadyOn("spare")), deployment(9, unschedulable()))
	require.True(t, r.assessOnce().AwaitsRestart)
}

func TestRule_CountsNoCrashWhileARestartFinishes(t *testing.T) {
	r := newRig(rollout.Members{1: 1, 2: 1})
	drainOld(r)
	r.observe = func(d since) all { return all{deployment(1, crashingOn("new", d)), deployment(2, unschedulable())} }
	for ; r.now < 30*time.Minute; r.now += step {
		require.Zero(t, r.assessOnce().Failure)
	}
	r.in.State.Leases = nil
	r.observe = func(d since) all { return all{deployment(1, crashingOn("new", d)), deployment(2, readyOn("old"))} }
	require.Zero(t, r.assessOnce().Failure)
}

func TestRule_BaselineHasWhatWorks(t *testing.T) {
	named := func(key uint32, pods ...workloads.Pod) workloads.Workload {
		return with(deployment(1, pods...), func(w *workloads.Workload) { w.Version = key })
	}
	r := newRig(nil)
	r.observe = always(
		named(10, readyOn("old"), readyOn("spare")),
		named(11, readyOn("old"), workloads.Pod{Node: "old", NotReady: "it is starting", IsNew: true}, unschedulable()),
		named(12, crashingEvery(time.Hour, "old", time.Hour)),
		with(named(13), func(w *workloads.Workload) { w.IsAddon = true }),
		with(named(14, readyOn("old")), func(w *workloads.Workload) { w.ClaimsVersion = 15 }),
		named(20, readyOn("old"), unreadyOn("old")),
		named(21, crashingEvery(100*time.Second, "old", time.Hour)),
		named(22),
		with(named(23, readyOn("old")), func(w *workloads.Workload) { w.IsUpdating = true }),
		with(named(24, readyOn("old")), func(w *workloads.Workload) { w.IsExempt = true }),
		with(named(25), func(w *workloads.Workload) { w.ClaimsVersion = 25 }),
	)
	a, got := r.run()
	require.Equal(t, rollout.Members{10: 2, 11: 1, 12: 1, 13: 0, 14: 1, 15: 0}, a.Working)
	require.Equal(t, outcome{goesOn, startTime}, got, "the others may only have been starting")
}

func TestRule_WaitsIfTheBaselineDoesNotFit(t *testing.T) {
	var many all
	for key := range uint32(rollout.MaxWorkloads + 1) {
		many = append(many, with(deployment(1, readyOn("old")), func(w *workloads.Workload) { w.Version = key }))
	}
	r := newRig(nil)
	r.observe = always(many...)
	for ; r.now <= stallTime; r.now += step {
		require.NotZero(t, r.assessOnce().Wait)
	}
	require.Equal(t, condition.WorkloadsUnreadable, r.assessOnce().Wait.Code)
	many[0].IsExempt = true
	require.Len(t, r.assessOnce().Working, rollout.MaxWorkloads)
}

func TestConclude_FindsACureOnlyWhereTheWorkloadFailed(t *testing.T) {
	startsAfter := func(delay time.Duration, before workloads.Pod) func(since) all {
		return func(d since) all {
			if d < delay {
				return all{deployment(1, before)}
			}
			return all{deployment(1, readyOn("new"))}
		}
	}
	local := rollout.Suspect{Key: 1, Pods: 1, Node: "new", IsLocal: true}
	lateCrash, whole, ofRequest := local, local, local
	lateCrash.RecoveryTime = 160 * time.Second
	whole.IsLocal = false
	ofRequest.Key = requestKey
	for name, tc := range map[string]struct {
		suspect   rollout.Suspect
		workloads func(since) all
		failingOn []string
		isCured   bool
	}{
		"it works there":                 {suspect: local, workloads: startsAfter(time.Minute, unreadyOn("new")), isCured: true},
		"it works elsewhere":             {suspect: local, workloads: always(deployment(1, readyOn("old")))},
		"it has a node again":            {suspect: whole, workloads: always(deployment(1, readyOn("old"))), isCured: true},
		"it crashes until it is fixed":   {suspect: local, workloads: startsAfter(10*time.Second, crashingOn("new", 0))},
		"it is unready until it's fixed": {suspect: local, workloads: startsAfter(3*time.Minute, unreadyOn("new"))},
		"its owner has removed it":       {suspect: local, workloads: always()},
		"its owner has exempted it": {
			suspect: whole, workloads: always(with(deployment(1, unschedulable()), func(w *workloads.Workload) { w.IsExempt = true })),
		},
		"it crashes late again": {
			suspect: lateCrash, workloads: func(d since) all { return all{deployment(1, crashingEvery(80*time.Second, "new", d))} },
		},
		"its request succeeds there":     {suspect: ofRequest, workloads: always(deployment(1, readyOn("new"))), isCured: true},
		"its request succeeds elsewhere": {suspect: ofRequest, workloads: always(deployment(1, readyOn("old")))},
		"its request still fails":        {suspect: ofRequest, workloads: always(deployment(1, readyOn("new"))), failingOn: []string{"new"}},
	} {
		r := newRig(nil)
		r.in.State = rollout.Apply(r.in.State, rollout.FailTrial{Suspect: tc.suspect}, rollout.ReleaseLease{ID: "new"})
		r.machine("new").Running.Digest = "v1"
		r.observe = tc.workloads
		r.respond = func(since) health.Response {
			if tc.failingOn == nil {
				return health.Response{}
			}
			return health.Response{Problem: errorResponse, FailingOn: tc.failingOn}
		}
		var conclusion condition.Condition
		for trial := r.in.SuspectToAssess(); conclusion.IsZero(); r.now += step {
			require.Less(t, r.now, deadline, name)
			conclusion = r.conclude(newCluster(r.in, trial, r.boots), trial, tc.suspect, r.observation())
		}
		require.Equal(t, tc.isCured, conclusion.Code == condition.RollbackCuredWorkload, "%s: %s", name, conclusion)
	}
}
