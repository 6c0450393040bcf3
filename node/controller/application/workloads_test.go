package application

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// trialRig is a site in which the worker "new" runs the image on trial, and the master "old" does not.
type trialRig struct {
	WorkloadTrial
	in       rollout.Input
	observe  func(since time.Duration) []workloads.Workload
	err      error
	started  time.Time
	requests int
	// respond, if set, answers a declared request with the key 2.
	respond func(since time.Duration) health.Response
}

func newTrialRig(observe func(time.Duration) []workloads.Workload) *trialRig {
	r := &trialRig{observe: observe, started: time.Now()}
	r.WorkloadTrial = WorkloadTrial{K3s: r, Cluster: r, Requester: r, Deadline: 10 * time.Minute}
	r.in.State.Target = rollout.Image{Digest: "v2"}
	r.in.State.Trial = rollout.Trial{Subject: rollout.Subject{Kind: rollout.KindUpgrade, ID: "v2"}, Baseline: []uint32{1, 2}}
	r.in.Machines = []*rollout.Machine{
		{ID: "new", Name: "new", Alive: true, HealthyFor: time.Hour, Running: rollout.Image{Digest: "v2"}},
		{ID: "old", Name: "old", Alive: true, HealthyFor: time.Hour, Running: rollout.Image{Digest: "v1"}, Master: true},
	}
	r.in.State.Leases = map[string]rollout.Lease{"new": {Fence: 1, Started: true}}
	return r
}

func (*trialRig) State() k3s.State { return k3s.State{Serving: true} }

func (r *trialRig) ObserveWorkloads(context.Context) ([]workloads.Workload, error) {
	r.requests++
	return r.observe(time.Since(r.started)), r.err
}

func (r *trialRig) ListRequests(context.Context) ([]workloads.Request, error) {
	if r.respond == nil {
		return nil, nil
	}
	return []workloads.Request{{Port: netprobe.Port{Name: "Service shop/web"}, Version: 2}}, nil
}

func (r *trialRig) Send(_ context.Context, _ *site.Snapshot, ports []netprobe.Port) (all []health.Response) {
	for range ports {
		all = append(all, r.respond(time.Since(r.started)))
	}
	return all
}

// run assesses until nothing is waited for, or a workload has failed.
func (r *trialRig) run(t *testing.T) (rollout.Assessment, time.Duration) {
	for {
		a := r.Assess(t.Context(), &site.Snapshot{}, r.in)
		if a.Wait.IsZero() || !a.Failure.IsZero() {
			return a, time.Since(r.started)
		}
		require.Less(t, time.Since(r.started), time.Hour, a.Wait)
		time.Sleep(5 * time.Second)
	}
}

func deployment(key uint32, pods ...workloads.Pod) workloads.Workload {
	for i := range pods {
		pods[i].Name = "web-" + string(rune('a'+i))
		pods[i].UID += pods[i].Name
	}
	return workloads.Workload{Object: workloads.Object{
		Kind: "Deployment", Namespace: "shop", Name: "web", Version: key, IsWorkload: true, Wanted: len(pods), Pods: pods,
	}}
}

func readyOn(node string) workloads.Pod { return workloads.Pod{Node: node} }
func unreadyOn(node string) workloads.Pod {
	return workloads.Pod{Node: node, NotReady: "its probe fails"}
}

func unpulledOn(node string) workloads.Pod {
	return workloads.Pod{Node: node, NotReady: "ImagePullBackOff", LacksImage: true}
}

// crashingOn returns a pod that the kubelet restarts with its back-off.
func crashingOn(node string, since time.Duration) workloads.Pod {
	p := workloads.Pod{Node: node, NotReady: "CrashLoopBackOff", IsFlapping: true, LastExit: "Error with code 1"}
	for _, at := range []int{0, 10, 30, 70, 150, 310, 610} {
		if since >= time.Duration(at)*time.Second {
			p.Restarts++
		}
	}
	return p
}

func TestWorkloadTrial_BlamesOnlyWhatTheChangeHasBroken(t *testing.T) {
	const patience = 2 * time.Minute
	type all = []workloads.Workload
	type since = time.Duration
	drainOld := func(r *trialRig) { r.in.State.Leases = map[string]rollout.Lease{"old": {Fence: 2}} }
	upgradeOld := func(r *trialRig) { r.in.Machines[1].Running.Digest = "v2" }
	with := func(w workloads.Workload, change func(*workloads.Workload)) workloads.Workload { change(&w); return w }
	addon := func(w *workloads.Workload) { w.IsAddon = true }
	failedJob := func(w *workloads.Workload) { w.IsAddon, w.NotReady = true, "its Job has failed" }
	for name, tc := range map[string]struct {
		site      func(*trialRig)
		workloads func(since) all
		fails     bool
		lastPodOn string
		after     time.Duration
	}{
		"ready on a changed node": {workloads: func(since) all { return all{deployment(1, readyOn("new"))} }, after: settleTime},
		"not on a changed node":   {workloads: func(since) all { return all{deployment(1, readyOn("old"))} }},
		"crashing": {
			workloads: func(d since) all { return all{deployment(1, crashingOn("new", d), readyOn("old"))} },
			fails:     true, lastPodOn: "old", after: 70 * time.Second,
		},
		"crashing while the next node drains": {
			site: drainOld, workloads: func(d since) all { return all{deployment(1, crashingOn("new", d))} },
			fails: true, after: 70 * time.Second,
		},
		"crashing, and running for a moment after each back-off": {
			workloads: func(d since) all {
				p := crashingOn("new", d)
				p.IsFlapping = d != 70*time.Second
				return all{deployment(1, p, readyOn("old"))}
			},
			fails: true, lastPodOn: "old", after: 70 * time.Second,
		},
		"never ready": {
			workloads: func(since) all { return all{deployment(1, unreadyOn("new"), readyOn("old"))} },
			fails:     true, lastPodOn: "old", after: 10 * time.Minute,
		},
		"its pods cannot be created": {
			workloads: func(since) all { return all{with(deployment(1), func(w *workloads.Workload) { w.Wanted = 1 })} },
			fails:     true, after: 10 * time.Minute,
		},
		"crashing until its database has started": {
			workloads: func(d since) all {
				if d < 200*time.Second {
					return all{deployment(1, crashingOn("new", d)), deployment(2, unreadyOn("new"))}
				}
				return all{deployment(1, workloads.Pod{Node: "new", Restarts: 5}), deployment(2, readyOn("new"))}
			},
			after: 200*time.Second + settleTime,
		},
		"crashing while its database waits for the drained node": {
			site: drainOld, workloads: func(d since) all { return all{deployment(1, crashingOn("new", d)), deployment(2, unreadyOn(""))} },
		},
		"crashing on an unchanged node too": {
			workloads: func(d since) all { return all{deployment(1, crashingOn("new", d), crashingOn("old", d))} }, after: patience,
		},
		"broken before, or changed by its owner": {workloads: func(d since) all { return all{deployment(9, crashingOn("new", d))} }},
		"changed by its owner, with one pod left": {
			workloads: func(d since) all { return all{deployment(9, crashingOn("new", d), readyOn("old"))} },
			lastPodOn: "old", after: patience,
		},
		"removed": {workloads: func(since) all { return nil }},
		"opted out": {workloads: func(d since) all {
			return all{with(deployment(1, crashingOn("new", d), readyOn("old")), func(w *workloads.Workload) { w.IsWorkload = false })}
		}},
		"no capacity while a node drains": {site: drainOld, workloads: func(since) all { return all{deployment(1, unreadyOn(""))} }},
		"no node can run it any more": {
			workloads: func(since) all { return all{deployment(1, unreadyOn(""))} }, fails: true, after: 10 * time.Minute,
		},
		"no capacity for another replica": {
			workloads: func(since) all { return all{deployment(1, readyOn("old"), unreadyOn(""))} }, after: patience,
		},
		"one exit, with a short deadline": {
			site: func(r *trialRig) { r.Deadline = 20 * time.Second },
			workloads: func(d since) all {
				return all{deployment(1, workloads.Pod{Node: "new", Restarts: 1, IsFlapping: d < time.Minute})}
			},
			after: time.Minute + settleTime,
		},
		"a standby that is never ready": {
			workloads: func(d since) all {
				return all{deployment(9, unreadyOn("new"), readyOn("old")), deployment(1, unreadyOn("old"))}
			},
			after: patience,
		},
		"crashing on a node that a late one has nothing to do with": {
			site:      func(r *trialRig) { upgradeOld(r); r.in.State.Trial.IsLate = true },
			workloads: func(d since) all { return all{deployment(1, crashingOn("old", d))} }, after: patience,
		},
		"cannot pull": {
			workloads: func(since) all { return all{deployment(1, unpulledOn("new"), readyOn("old"))} },
			lastPodOn: "old", after: patience,
		},
		"on an offline node": {
			site:      func(r *trialRig) { r.in.Machines[1].Alive = false },
			workloads: func(since) all { return all{deployment(1, readyOn("new"), unreadyOn("old"))} }, after: settleTime,
		},
		"an add-on before the last master": {workloads: func(since) all { return all{with(deployment(1), failedJob)} }},
		"an add-on after the last master": {
			site: upgradeOld, workloads: func(since) all { return all{with(deployment(1), failedJob)} },
			fails: true, after: 10 * time.Minute,
		},
		"an add-on whose new image is missing": {
			site: upgradeOld, workloads: func(since) all { return all{with(deployment(1, unpulledOn("new")), addon)} },
			fails: true, after: 10 * time.Minute,
		},
		"Kubernetes does not answer": {
			site: func(r *trialRig) { r.err = errors.New("timeout") }, workloads: func(since) all { return nil }, after: patience,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTrialRig(tc.workloads)
				if tc.site != nil {
					tc.site(r)
				}
				a, after := r.run(t)
				require.Equal(t, tc.after, after)
				require.Equal(t, tc.fails, a.Failure.Code == condition.WorkloadBroken)
				if tc.fails {
					require.Equal(t, "new", a.FailedOn)
					require.Equal(t, "Deployment shop/web", a.Failure.Args["workload"])
				}
				require.Equal(t, tc.lastPodOn, a.LastPods["old"].Args["node"])
			})
		})
	}
}

func TestWorkloadTrial_BaselineHasWhatWorksWithoutTheChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTrialRig(func(d time.Duration) []workloads.Workload {
			updating := deployment(14, readyOn("old"))
			updating.IsUpdating = true
			return []workloads.Workload{
				deployment(1, readyOn("new")),
				deployment(2, crashingOn("new", d), crashingOn("old", d)), // it would be blamed after the last node
				deployment(10, readyOn("old")),
				deployment(11, readyOn("old"), workloads.Pod{Node: "old", NotReady: "it is starting", IsNew: true}),
				deployment(12, readyOn("old"), unreadyOn("old")),
				deployment(13, readyOn("new")),
				updating,
			}
		})
		a, _ := r.run(t)
		require.Equal(t, []uint32{1, 10, 11}, slices.Sorted(slices.Values(a.Working)))
	})
}

// Every pod of a sole node has just restarted if a change follows a reboot.
func TestWorkloadTrial_BaselineWaitsForPodThatHasJustRestarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTrialRig(func(d time.Duration) []workloads.Workload {
			return []workloads.Workload{deployment(1, workloads.Pod{Node: "old", IsFlapping: d < 40*time.Second})}
		})
		r.in.State.Trial.Baseline = nil
		a, after := r.run(t)
		require.Equal(t, []uint32{1}, a.Working)
		require.Equal(t, 40*time.Second, after)
	})
}

func TestWorkloadTrial_DoesNotAskKubernetesWithoutAChange(t *testing.T) {
	r := newTrialRig(nil)
	r.in.State = rollout.State{}
	require.Zero(t, r.Assess(t.Context(), &site.Snapshot{}, r.in))
	require.Zero(t, r.requests)
}

func TestWorkloadTrial_BlamesARequestLikeAWorkload(t *testing.T) {
	const patience = 2 * time.Minute
	failing := condition.ServiceFailing.New("service", "web", "error", "500")
	expired := condition.ServiceCertificateInvalid.New("service", "web", "error", "expired")
	drainOld := func(r *trialRig) { r.in.State.Leases = map[string]rollout.Lease{"old": {Fence: 2}} }
	for name, tc := range map[string]struct {
		site    func(*trialRig)
		problem condition.Condition
		on      []string
		until   time.Duration // when the request succeeds again; zero is never
		fails   bool
		after   time.Duration
	}{
		"it succeeds":                        {},
		"a pod on the changed node fails it": {problem: failing, on: []string{"new"}, fails: true, after: requestDeadline},
		"no pod fails it":                    {problem: failing, fails: true, after: requestDeadline},
		"it fails after a drain":             {site: drainOld, problem: failing, on: []string{"new"}, fails: true, after: requestDeadline},
		"a restarting node explains it":      {site: drainOld, problem: failing},
		"an unchanged node shares it":        {problem: failing, on: []string{"new", "old"}, after: patience},
		"its certificate has expired":        {problem: expired, after: patience},
		"it has no pods":                     {problem: condition.Condition{Code: condition.ServiceWithoutPods}, after: patience},
		"it recovers":                        {problem: failing, until: 25 * time.Second, after: 40 * time.Second},
		"it failed before, or was edited":    {site: func(r *trialRig) { r.in.State.Trial.Baseline = []uint32{1} }, problem: failing},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newTrialRig(func(time.Duration) []workloads.Workload { return nil })
			r.in.DrainTimeout = rollout.DrainTimeout(patience)
			r.respond = func(since time.Duration) health.Response {
				if tc.until > 0 && since >= tc.until {
					return health.Response{}
				}
				return health.Response{Problem: tc.problem, FailingOn: tc.on}
			}
			if tc.site != nil {
				tc.site(r)
			}
			a, after := r.run(t)
			require.Equal(t, tc.fails, a.FailedOn == "new", name)
			require.Equal(t, tc.after, after, name)
		})
	}
}
