package application

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/workloads"
)

// workload returns a workload that is ready if all of its pods are.
func workload(pods ...workloads.Pod) workloads.Object {
	o := workloads.Object{Kind: "Deployment", Name: "web"}
	for _, pod := range pods {
		pod.Namespace, pod.Name, pod.UID = "shop", "web-"+pod.Node, pod.Node
		if o.Pods = append(o.Pods, pod); pod.NotReady != "" {
			o.NotReady = "0 of 1 pods are available"
		}
	}
	return o
}

// crashing returns the state of a pod on n1 that runs for a time, and then waits 10 s for its restart.
func crashing(now, runsFor time.Duration) workloads.Pod {
	cycle := runsFor + 10*time.Second
	pod := workloads.Pod{Node: "n1", Restarts: int(now / cycle), LastExit: "Error with code 1"}
	if now%cycle >= runsFor {
		pod.NotReady = "CrashLoopBackOff"
	}
	return pod
}

func TestAssessor_Verdicts(t *testing.T) {
	const deadline, never = 10 * time.Minute, 24 * time.Hour
	ready, lost := workloads.Pod{Node: "n1"}, workloads.Pod{Node: "n2", NotReady: "the node is lost"}
	constant := func(o workloads.Object) func(time.Duration) workloads.Object {
		return func(time.Duration) workloads.Object { return o }
	}
	for name, tc := range map[string]struct {
		object       func(now time.Duration) workloads.Object
		soak         time.Duration
		offlineUntil time.Duration // of n2
		mustEnd      bool

		want   verdict
		at     time.Duration // within a minute
		reason condition.Code
	}{
		"ready":                      {object: constant(workload(ready)), soak: time.Minute, want: passed, at: time.Minute},
		"soak outlasts the deadline": {object: constant(workload(ready)), soak: time.Hour, want: passed, at: time.Hour},
		"restarted before the trial": {
			object: constant(workload(workloads.Pod{Node: "n1", Restarts: 7})), soak: time.Minute, want: passed, at: time.Minute,
		},
		"one restart repeats the soak": {
			object: func(now time.Duration) workloads.Object {
				return workload(workloads.Pod{Node: "n1", Restarts: min(1, int(now/(4*time.Minute)))})
			},
			soak: 5 * time.Minute, want: passed, at: 9 * time.Minute,
		},
		"crashes at once": {
			object: func(now time.Duration) workloads.Object { return workload(crashing(now, 0)) },
			soak:   time.Minute, want: failed, at: deadline, reason: condition.PodRestarted,
		},
		"crashes 20 s after it is ready": {
			object: func(now time.Duration) workloads.Object { return workload(crashing(now, 20*time.Second)) },
			soak:   time.Minute, want: failed, at: deadline, reason: condition.PodRestarted,
		},
		"restarts between observations": {
			object: func(now time.Duration) workloads.Object {
				return workload(workloads.Pod{Node: "n1", Restarts: int(now / (50 * time.Second)), LastExit: "OOMKilled"})
			},
			soak: time.Minute, want: failed, at: deadline, reason: condition.PodRestarted,
		},
		"is replaced between observations": {
			object: func(now time.Duration) workloads.Object {
				return workload(workloads.Pod{Node: (now / (30 * time.Second)).String()})
			},
			soak: time.Minute, want: failed, at: deadline, reason: condition.PodNotReady,
		},
		"moves to another node late in a long soak": {
			object: func(now time.Duration) workloads.Object {
				switch {
				case now < 30*time.Minute:
					return workload(ready)
				case now < 32*time.Minute:
					return workload(workloads.Pod{Node: "n3", NotReady: "it is starting"})
				}
				return workload(workloads.Pod{Node: "n3"})
			},
			soak: time.Hour, want: passed, at: 92 * time.Minute,
		},
		"is ready only now and then": {
			object: func(now time.Duration) workloads.Object {
				if now%time.Minute < 50*time.Second {
					return workload(ready)
				}
				return workload(workloads.Pod{Node: "n1", NotReady: "the probe fails"})
			},
			soak: time.Minute, want: failed, at: deadline, reason: condition.PodNotReady,
		},
		"cannot be scheduled": {
			object: constant(workload(workloads.Pod{NotReady: "insufficient memory"})),
			want:   failed, at: deadline, reason: condition.PodNotReady,
		},
		"may be scheduled on the offline node": {
			object: constant(workload(workloads.Pod{NotReady: "volume affinity"})), offlineUntil: never,
			want: undecided, at: never, reason: condition.ApplicationAwaitsNode,
		},
		"operator's resource has a pod on the offline node": {
			object:       constant(workloads.Object{NotReady: "a replica is missing", OwnedPods: []workloads.Pod{ready, lost}}),
			offlineUntil: never, want: undecided, at: never, reason: condition.ApplicationAwaitsNode,
		},
		"rollback ends while a node is offline": {
			object: constant(workload(lost)), offlineUntil: never, mustEnd: true,
			want: failed, at: deadline, reason: condition.ApplicationAwaitsNode,
		},
		"offline node has no pod": {
			object: constant(workload(ready)), offlineUntil: never, soak: time.Minute, want: passed, at: time.Minute,
		},
		"offline node does not explain a workload without pods": {
			object: constant(workloads.Object{NotReady: "quota exceeded"}), offlineUntil: never,
			want: failed, at: deadline, reason: condition.ChartNotReady,
		},
		"good application passes when the node returns": {
			object: func(now time.Duration) workloads.Object {
				if now < time.Hour+5*time.Minute {
					return workload(ready, lost)
				}
				return workload(ready, workloads.Pod{Node: "n2", Restarts: 1})
			},
			offlineUntil: time.Hour, soak: time.Minute, want: passed, at: time.Hour + 6*time.Minute,
		},
		"bad application fails while a node is offline": {
			object:       func(now time.Duration) workloads.Object { return workload(lost, crashing(now, 20*time.Second)) },
			offlineUntil: never, soak: time.Minute, want: failed, at: deadline, reason: condition.PodRestarted,
		},
	} {
		t.Run(name, func(t *testing.T) {
			const step = 5 * time.Second
			a := assessor{criteria: criteria{version: "v9", deadline: deadline, soak: tc.soak, mustEnd: tc.mustEnd}}
			var now time.Duration
			got, reason := undecided, condition.Condition{}
			for ; got == undecided && now < never; now += step {
				till := chartState{name: "till", objects: []workloads.Object{tc.object(now)}}
				o := observation{charts: []chartState{till}, elapsed: min(now, step)}
				if now < tc.offlineUntil {
					o.unavailable = map[string]string{"n2": "id2"}
				}
				got, reason = a.assess(o)
			}
			require.Equal(t, tc.want, got)
			require.Equal(t, tc.reason, reason.Code)
			require.WithinRange(t, time.Time{}.Add(now), time.Time{}.Add(tc.at), time.Time{}.Add(tc.at+time.Minute))
			if tc.reason == condition.PodRestarted {
				require.Equal(t, "web-n1", reason.Args["pod"])
			}
		})
	}
}

func TestAssessor_FailsFastUnlessSomethingIsStillStarting(t *testing.T) {
	starting := workload(workloads.Pod{Node: "n3", NotReady: "it is recovering after a power cut", Restarts: 1})
	for name, tc := range map[string]struct {
		other       workloads.Object
		unavailable map[string]string
		want        time.Duration
	}{
		"the rest is ready":      {want: maxCrashes * 10 * time.Second},
		"a Job has failed":       {other: workloads.Object{NotReady: "BackoffLimitExceeded", HasFailed: true}},
		"a database is starting": {other: starting, want: testDeadline},
		"a node is restarting":   {unavailable: map[string]string{"n2": "id2"}, want: testDeadline},
	} {
		a := assessor{criteria: criteria{deadline: testDeadline, soak: testSoak, failsFast: true}}
		var now time.Duration
		for ; ; now += time.Second {
			till := chartState{objects: []workloads.Object{workload(crashing(now, 0)), tc.other}}
			o := observation{charts: []chartState{till}, unavailable: tc.unavailable, elapsed: min(now, time.Second)}
			if result, _ := a.assess(o); result == failed {
				break
			}
		}
		require.Equal(t, tc.want, now, name)
	}
}
