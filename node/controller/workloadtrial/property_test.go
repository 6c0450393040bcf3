package workloadtrial

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/internal/netprobe"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/k3s/workloads"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
)

// simulation runs the assessor and the rollout planner against a model of the nodes and of Kubernetes.
type simulation struct {
	Assessor
	in    rollout.Input
	start time.Time
	nodes []*simNode
	apps  []*simApp
	// The API server's answers are unreadable, and the last worker is offline, during these periods.
	unreadable, outage period
	pods               int
}

// period is a span of time since the simulation's start.
type period struct{ from, until time.Duration }

func (s *simulation) isIn(p period) bool {
	now := time.Since(s.start)
	return p.from <= now && now < p.until
}

type simNode struct {
	*rollout.Machine
	bootsAt time.Time // zero unless it is rebooting
}

// effect is what a fault does to a pod.
type effect int

const (
	noEffect effect = iota
	crashes
	staysUnready
	cannotPull
	failsRequests
)

type simApp struct {
	kind       string
	replicas   int
	pinnedTo   string // the only node that can run it, or ""
	startDelay time.Duration
	// ofImage affects its pods on the new image. external affects those that start during a period, until that ends.
	ofImage, external effect
	during            period
	pods              []*simPod
}

type simPod struct {
	uid, node   string
	startedAt   time.Time
	effect      effect
	effectSince time.Time
}

const (
	tick       = 5 * time.Second
	rebootTime = 30 * time.Second
)

func drawPeriod(t *rapid.T, label string) period {
	if rapid.IntRange(0, 2).Draw(t, "has "+label) < 2 {
		return period{}
	}
	from := time.Duration(rapid.IntRange(1, 60).Draw(t, label)) * 10 * time.Second
	return period{from, from + time.Duration(rapid.IntRange(1, 30).Draw(t, "minutes"))*time.Minute}
}

func drawSimulation(t *rapid.T) *simulation {
	s := &simulation{start: time.Now(), unreadable: drawPeriod(t, "unreadable answers")}
	s.Assessor = Assessor{K3s: s, Cluster: s, Requester: s, Deadline: deadline}
	s.in.Strategy.Soak = time.Second
	s.in.Timers = rollout.StepTimers{}
	names := []string{"n1", "n2", "n3", "n4"}[:rapid.IntRange(1, 4).Draw(t, "nodes")]
	for i, name := range names {
		m := &rollout.Machine{ID: name, Name: name, Master: i == 0, Alive: true, HealthyFor: time.Hour, Running: rollout.Image{Digest: "v1"}}
		m.Staged = "v2"
		s.nodes = append(s.nodes, &simNode{Machine: m})
		s.in.Machines = append(s.in.Machines, m)
	}
	if len(names) > 1 {
		s.outage = drawPeriod(t, "outage")
	}
	effects := rapid.SampledFrom([]effect{noEffect, noEffect, noEffect, noEffect, crashes, staysUnready, cannotPull, failsRequests})
	isHarmless := rapid.Bool().Draw(t, "harmless")
	for range rapid.IntRange(1, 4).Draw(t, "workloads") {
		app := &simApp{
			kind:       rapid.SampledFrom([]string{"Deployment", "DaemonSet"}).Draw(t, "kind"),
			replicas:   rapid.IntRange(1, 3).Draw(t, "replicas"),
			pinnedTo:   rapid.SampledFrom(append([]string{"", "", ""}, names...)).Draw(t, "pinned"),
			startDelay: rapid.SampledFrom([]time.Duration{tick, time.Minute, 3 * time.Minute}).Draw(t, "start"),
			external:   effects.Draw(t, "external"), during: drawPeriod(t, "fault"),
		}
		if !isHarmless {
			app.ofImage = effects.Draw(t, "defect")
		}
		s.apps = append(s.apps, app)
	}
	s.runPods()
	for _, app := range s.apps {
		for _, p := range app.pods {
			p.startedAt = s.start.Add(-time.Hour)
		}
	}
	s.in.State = rollout.Apply(s.in.State, rollout.Start{Target: rollout.Image{Digest: "v2"}})
	return s
}

func (s *simulation) node(name string) *simNode {
	return s.nodes[slices.IndexFunc(s.nodes, func(n *simNode) bool { return n.Name == name })]
}

// isCordoned reports whether a node is drained for its lease, or has yet to return from it.
func (s *simulation) isCordoned(n *simNode) bool {
	lease := s.in.State.Leases[n.ID]
	return len(s.nodes) > 1 && lease.Fence != 0 && n.CompletedFence != lease.Fence
}

// runPods evicts, creates and schedules pods, and applies the faults to them.
func (s *simulation) runPods() {
	for _, app := range s.apps {
		app.pods = slices.DeleteFunc(app.pods, func(p *simPod) bool {
			return app.kind == "Deployment" && p.node != "" && s.isCordoned(s.node(p.node))
		})
		if app.kind == "DaemonSet" {
			app.replicas = len(s.nodes)
		}
		for len(app.pods) < app.replicas {
			s.pods++
			app.pods = append(app.pods, &simPod{uid: fmt.Sprint("pod-", s.pods)})
		}
		for i, p := range app.pods {
			s.schedule(app, p, i)
			if p.node == "" {
				continue
			}
			if !s.node(p.node).Alive {
				p.startedAt = time.Now()
			}
			now := noEffect
			switch isAffected := p.startedAt.Sub(s.start) >= app.during.from; {
			case isAffected && s.isIn(app.during) && app.external != noEffect:
				now = app.external
			case s.node(p.node).Running.Digest == "v2":
				now = app.ofImage
			}
			if now != p.effect || !s.node(p.node).Alive {
				p.effect, p.effectSince = now, time.Now()
			}
		}
	}
}

func (s *simulation) schedule(app *simApp, p *simPod, replica int) {
	for i := range s.nodes {
		n := s.nodes[(i+replica)%len(s.nodes)]
		fits := n.Alive && !s.isCordoned(n) && (app.pinnedTo == "" || app.pinnedTo == n.Name)
		if p.node == "" && (fits || app.kind == "DaemonSet") {
			p.node, p.startedAt = n.Name, time.Now()
		}
	}
}

func (app *simApp) observe(p *simPod) workloads.Pod {
	var o workloads.Pod
	switch {
	case p.node == "":
		o = unschedulable()
	case p.effect == crashes:
		o = crashingOn(p.node, time.Since(p.effectSince))
	case p.effect == cannotPull:
		o = unpulledOn(p.node)
	case p.effect == staysUnready, time.Since(p.startedAt) < app.startDelay:
		o = unreadyOn(p.node)
	default:
		o = readyOn(p.node)
	}
	o.UID, o.Name = p.uid, p.uid
	return o
}

func (*simulation) State() k3s.State { return k3s.State{Serving: true} }

func (s *simulation) ObserveWorkloads(context.Context) (observed all, _ error) {
	if s.isIn(s.unreadable) {
		return nil, errors.New("unexpected EOF")
	}
	for i, app := range s.apps {
		w := workloads.Workload{Object: workloads.Object{Kind: app.kind, Name: fmt.Sprint(i), Version: uint32(i), Wanted: app.replicas}}
		for _, p := range app.pods {
			w.Pods = append(w.Pods, app.observe(p))
		}
		observed = append(observed, w)
	}
	return observed, nil
}

func (s *simulation) ListRequests(context.Context) (declared []workloads.Request, _ error) {
	for i := range s.apps {
		declared = append(declared, workloads.Request{Port: netprobe.Port{Number: uint16(i)}, Version: uint32(100 + i), Workloads: []uint32{uint32(i)}})
	}
	return declared, nil
}

func (s *simulation) Send(_ context.Context, _ *site.Snapshot, ports []netprobe.Port) []health.Response {
	responses := make([]health.Response, len(ports))
	for i, port := range ports {
		app := s.apps[port.Number]
		for _, p := range app.pods {
			if p.effect == failsRequests && app.observe(p).NotReady == "" && s.node(p.node).Alive {
				responses[i] = health.Response{Problem: errorResponse, FailingOn: append(responses[i].FailingOn, p.node)}
			}
		}
	}
	return responses
}

// runNode takes a node through its lease.
func (s *simulation) runNode(n *simNode) {
	lease := s.in.State.Leases[n.ID]
	isOff := n == s.nodes[len(s.nodes)-1] && s.isIn(s.outage)
	switch {
	case isOff, lease.Fence == 0, n.CompletedFence == lease.Fence:
	case lease.Provisional:
		n.DrainedFence = lease.Fence
	case !lease.Started:
		s.in.State = rollout.Apply(s.in.State, rollout.BeginRestart{ID: n.ID, Fence: lease.Fence})
		n.bootsAt = time.Now().Add(rebootTime)
	case !time.Now().Before(n.bootsAt):
		n.Previous, n.Running = n.Running, lease.Image()
		n.CompletedFence, n.bootsAt = lease.Fence, time.Time{}
	}
	n.Alive = !isOff && n.bootsAt.IsZero()
	if n.HealthyFor = 0; n.Alive {
		n.HealthyFor = time.Hour
	}
}

func (s *simulation) step(ctx context.Context) {
	time.Sleep(tick)
	for _, n := range s.nodes {
		s.runNode(n)
	}
	s.runPods()
	if !s.nodes[0].Alive { // the coordinator starts again
		s.trial, s.experiment = observer{}, observer{}
		return
	}
	in := s.in
	in.Workloads = s.Assess(ctx, &site.Snapshot{}, in)
	decisions := rollout.Next(in)
	beginsLease := func(d rollout.Decision) bool {
		_, isGrant := d.(rollout.GrantLease)
		set, _ := d.(rollout.SetTrial)
		return isGrant || !set.Trial.IsZero()
	}
	if i := slices.IndexFunc(decisions, beginsLease); i > 0 { // as the lease scheduler does
		decisions = decisions[:i]
	}
	s.in.State = rollout.Apply(s.in.State, decisions...)
}

// brokenPod returns a pod of a member that does not work on an online node, or "". A replica that did not work when the
// baseline was recorded, because its node was offline, may still be starting.
func (s *simulation) brokenPod(baseline rollout.Members) string {
	for i, app := range s.apps {
		before, isMember := baseline[uint32(i)]
		_, isRequestMember := baseline[uint32(100+i)]
		ready := 0
		for _, p := range app.pods {
			if app.observe(p).NotReady == "" {
				ready++
			}
		}
		for _, p := range app.pods {
			last := s.nodes[len(s.nodes)-1]
			isLeftOut := s.isIn(s.outage) && (p.node == "" || p.node == last.Name)
			isReady := app.observe(p).NotReady == ""
			mayBeStarting := app.kind == "Deployment" && p.effect == noEffect && ready >= before
			if !isLeftOut && ((isMember && !isReady && !mayBeStarting) || (isRequestMember && isReady && p.effect == failsRequests)) {
				return p.uid
			}
		}
	}
	return ""
}

func TestAssessor_KeepsGuaranteesUnderRandomFaults(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			s := drawSimulation(t)
			var suspect rollout.Suspect
			var isFaultAfterRollback bool
			for time.Since(s.start) < 2*time.Hour {
				before := s.in.State
				s.step(context.Background()) // that of the test belongs to no bubble
				state := s.in.State
				if hasPassed := !before.Trial.IsZero() && state.Trial.IsZero() && !state.IsHalted(); hasPassed {
					require.Empty(t, s.brokenPod(before.Trial.Baseline), "the trial has passed")
				}
				if rollout.Status(s.in).Phase == rollout.PhaseDone {
					require.Zero(t, state.Trial, "it is done")
				}
				for id, lease := range state.Leases {
					require.False(t, state.Trial.IsStalled && before.Trial.IsStalled && !lease.Started, "a wait keeps %s cordoned", id)
				}
				if !s.in.SuspectToAssess().IsZero() {
					suspect = state.Suspect
					isFaultAfterRollback = isFaultAfterRollback || slices.ContainsFunc(s.apps[suspect.Key%100].pods, func(p *simPod) bool {
						isVisible := time.Since(p.effectSince) > stallTime+quietInterval || p.effect == crashes || p.effect == cannotPull
						return p.effect != noEffect && isVisible && suspect.Key < 100 && p.node == suspect.Node
					})
				}
			}
			require.False(t, isFaultAfterRollback && len(s.in.State.Quarantine) > 0, "the fault has outlasted the rollback")
			require.Zero(t, s.in.State.Suspect, "the rollback has a conclusion")
			isHarmless := !slices.ContainsFunc(s.apps, func(app *simApp) bool { return app.ofImage != noEffect })
			if isHarmless && !s.in.State.IsHalted() {
				require.Equal(t, rollout.PhaseDone, rollout.Status(s.in).Phase, "the faults have ended")
			}
		})
	})
}

func TestAssessor_AsksKubernetesOnlyAsOftenAsNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(rollout.Members{1: 1})
		cluster := &slowCluster{}
		a := Assessor{K3s: &simulation{}, Cluster: cluster, Requester: &simulation{}, Deadline: deadline}
		observationsPerMinute := func(in rollout.Input) int {
			cluster.observations = 0
			for start := time.Now(); time.Since(start) < time.Minute; time.Sleep(time.Second) {
				a.Assess(t.Context(), &site.Snapshot{}, in)
			}
			return cluster.observations
		}
		require.Zero(t, observationsPerMinute(rollout.Input{}), "without a change")
		require.Equal(t, 20, observationsPerMinute(r.in), "while a node has a lease")
		cluster.takes = 3 * time.Second
		require.Equal(t, 5, observationsPerMinute(r.in), "in a large cluster")
	})
}

type slowCluster struct {
	takes        time.Duration
	observations int
}

func (c *slowCluster) ObserveWorkloads(context.Context) (all, error) {
	c.observations++
	time.Sleep(c.takes)
	return nil, nil
}

func (*slowCluster) ListRequests(context.Context) ([]workloads.Request, error) { return nil, nil }
