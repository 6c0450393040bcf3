package workloadtrial

import (
	"fmt"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/controller/checks"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	deadline = 10 * time.Minute
	step     = 5 * time.Second
	// requestKey is that of the declared request. Workloads have the keys 1 and 2.
	requestKey = 3
)

type (
	all   = []workloads.Workload
	since = time.Duration
)

// rig is a site in which the worker "new" has returned with the image on trial, and the master "old" does not have it.
type rig struct {
	rule
	in    rollout.Input
	boots map[string]time.Time
	err   error
	now   time.Duration

	observe func(since) all
	respond func(since) health.Response // nil without a declared request
}

// newRig begins the trial with a baseline that maps each key to its working pods.
func newRig(baseline rollout.Members, prepare ...func(*rig)) *rig {
	r := &rig{rule: rule{deadline: deadline}, boots: map[string]time.Time{}, observe: func(since) all { return nil }}
	v1, v2 := rollout.Image{Digest: "v1"}, rollout.Image{Digest: "v2"}
	r.in.State.Target, r.in.State.Staged = v2, true
	for _, name := range []string{"new", "old", "spare"} {
		m := &rollout.Machine{ID: name, Name: name, Master: name == "old", Alive: true, HealthyFor: time.Hour, Running: v1}
		m.Staged = v2.Digest
		r.in.Machines = append(r.in.Machines, m)
	}
	for _, do := range prepare {
		do(r)
	}
	r.in.State.Trial, _ = r.in.TrialToAssess()
	r.in.State.Trial.Baseline = baseline
	r.machine("new").Running = v2
	r.in.State.Leases = map[string]rollout.Lease{"new": {Fence: 1, Started: true}}
	return r
}

func (r *rig) machine(name string) *rollout.Machine {
	for _, m := range r.in.Machines {
		if m.Name == name {
			return m
		}
	}
	panic(name)
}

func (r *rig) observation() observation {
	o := observation{workloads: r.observe(r.now), err: r.err, isServing: true, elapsed: step}
	if r.respond != nil {
		declared := workloads.Request{Port: netprobe.Port{Name: "Service shop/web"}, Version: requestKey, Workloads: []uint32{1}}
		o.requests = []checks.Exchange{{Request: declared, Response: r.respond(r.now)}}
	}
	return o
}

func (r *rig) assessOnce() rollout.Assessment {
	trial := r.in.State.Trial
	return r.assess(newCluster(r.in, trial, r.boots), trial, r.observation(), r.in.State.SkipsGates)
}

// outcome is the row of the table that a site ends in, and since when.
type outcome struct {
	row   string
	after time.Duration
}

// The rows of the table. That of a wait is the code of its condition.
const (
	goesOn         = "goes on"
	finishes       = "lets the restart finish"
	rollsBack      = "rolls back"
	waits          = "WorkloadStalled"
	waitsDegraded  = "WorkloadDown"
	waitsForImage  = "WorkloadLacksImage"
	waitsForNode   = "WorkloadAwaitsNode"
	waitsForAnswer = "WorkloadsUnreadable"
)

// run assesses until the change goes on or is rolled back, or else for a day.
func (r *rig) run() (last rollout.Assessment, result outcome) {
	for ; r.now < 24*time.Hour; r.now += step {
		last = r.assessOnce()
		switch {
		case !last.Failure.IsZero():
			return last, outcome{rollsBack, r.now}
		case last.Wait.IsZero():
			return last, outcome{goesOn, r.now}
		case last.AwaitsRestart:
			return last, outcome{finishes, r.now}
		case last.IsStalled && result.row == "":
			result.after = r.now
			fallthrough
		case last.IsStalled:
			result.row = string(last.Wait.Code)
		}
	}
	return last, result
}

func drainOld(r *rig)    { r.in.State.Leases = map[string]rollout.Lease{"old": {Fence: 2}} }
func upgradeOld(r *rig)  { r.machine("old").Running.Digest = "v2" }
func loseSpare(r *rig)   { r.machine("spare").Alive = false }
func removeSpare(r *rig) { r.in.Machines = r.in.Machines[:2] }

func deployment(key uint32, pods ...workloads.Pod) workloads.Workload {
	name := map[uint32]string{1: "web", 2: "db", 9: "other"}[key]
	for i := range pods {
		pods[i].Name = fmt.Sprint(name, "-", i)
		pods[i].UID += pods[i].Name
	}
	return workloads.Workload{Object: workloads.Object{
		Kind: "Deployment", Namespace: "shop", Name: name, Version: key, Wanted: len(pods), Pods: pods,
	}}
}

func with(w workloads.Workload, change func(*workloads.Workload)) workloads.Workload {
	change(&w)
	return w
}

func always(each ...workloads.Workload) func(since) all { return func(since) all { return each } }

func readyOn(node string) workloads.Pod { return workloads.Pod{Node: node} }

func unreadyOn(node string) workloads.Pod {
	return workloads.Pod{Node: node, NotReady: "its probe fails"}
}

func unschedulable() workloads.Pod {
	return workloads.Pod{NotReady: "0/3 nodes are available", IsUnschedulable: true}
}

func unpulledOn(node string) workloads.Pod {
	return workloads.Pod{Node: node, NotReady: "ImagePullBackOff", LacksImage: true}
}

// epoch is when the observations begin.
var epoch = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

// crashingOn returns a pod that has crashed at once since it was created, with the kubelet's back-off.
func crashingOn(node string, age time.Duration) workloads.Pod {
	p := workloads.Pod{Node: node, NotReady: "CrashLoopBackOff", LastExit: "Error with code 1"}
	for at, pause := time.Duration(0), 10*time.Second; at <= age; at, pause = at+pause, min(2*pause, 5*time.Minute) {
		p.Restarts++
		p.Crash.At = epoch.Add(at)
	}
	return p
}

// crashingEvery returns a pod that serves for a lifetime, crashes, and restarts at once.
func crashingEvery(lifetime time.Duration, node string, age time.Duration) workloads.Pod {
	p := workloads.Pod{Node: node, Restarts: int(age / lifetime)}
	if p.Restarts > 0 {
		p.Crash = workloads.Crash{At: epoch.Add(age.Truncate(lifetime)), RanFor: lifetime}
		p.LastExit = "Error with code 1"
	}
	return p
}

var errorResponse = condition.ServiceFailing.New("service", "web", "error", "500")
