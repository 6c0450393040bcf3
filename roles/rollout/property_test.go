package rollout

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/skew"
)

// stateMachine applies random events to a simulation.
type stateMachine struct {
	*simulation
	images  []Image
	commits int
	max     IntOrPercent
	// aside holds the machines that the site no longer waits for.
	aside map[string]bool
	// tries holds the machines that tried the current configuration.
	tries map[string]bool

	stalePlan  []Decision // from a coordinator that froze before proposing it
	staleIndex int
	thawing    bool // the stale plan is being committed, and its facts are out of date
}

func newStateMachine(t *rapid.T) *stateMachine {
	masters, workers := rapid.SampledFrom([]int{1, 3, 5}).Draw(t, "masters"), rapid.IntRange(0, 5).Draw(t, "workers")
	h := &stateMachine{aside: map[string]bool{}, tries: map[string]bool{}, max: IntOrPercent{Count: rapid.IntRange(1, 3).Draw(t, "max")}}
	for i := range 6 {
		image := Image{Digest: fmt.Sprintf("d%d", i), Version: fmt.Sprintf("v%d", i), K3s: lateK3s(33 + i/2)}
		served := rapid.IntRange(0, len(platforms)).Draw(t, "served")
		if i == 0 && served > 0 {
			served = len(platforms)
		}
		h.images = append(h.images, image.withPlatforms(platforms[:served]))
	}
	h.simulation = newSimulation(masters, workers, h.images[0])
	for _, node := range h.nodes {
		node.Model = rapid.SampledFrom([]string{"nuc", "pi"}).Draw(t, "model")
		node.Platform = rapid.SampledFrom(platforms).Draw(t, "processor")
		node.Running, _ = h.images[0].ForPlatform(node.Platform)
	}
	h.onCommit = func(d Decision) { h.check(t, d) }
	return h
}

// lateK3s returns a patch release from which the next minor version skips no release of etcd.
func lateK3s(minor int) skew.Version { return skew.Version{Minor: minor, Patch: 20, Build: 1} }

// platforms are the architectures of the site's machines. Some images support only the first.
var platforms = []string{"amd64", "arm64"}

// withPlatforms returns i with a separate digest for each platform. Without platforms, it is for all machines.
func (i Image) withPlatforms(platforms []string) Image {
	for _, platform := range platforms {
		setKey(&i.Platforms, platform, i.Digest+"-"+platform)
	}
	return i
}

// check verifies each decision against the simulation's ground truth.
func (h *stateMachine) check(t *rapid.T, d Decision) {
	h.commits++
	switch d := d.(type) {
	case ReleaseLease:
		node, lease := h.node(d.ID), h.State.Leases[d.ID]
		if node == nil || !lease.Started || !node.gone {
			return
		}
		spared := lease.Kind == KindK3sRestart || lease.Kind == KindConfiguration || lease.Kind == KindReboot && !node.Master
		require.True(t, spared && h.timeInStep(node.Machine) >= requestedRestartTimeout,
			"%s loses its lease although it has been unhealthy since its restart", d.ID)
		h.aside[d.ID] = true
		node.gone = node.tried == lease.Fence // otherwise it was partitioned, and has no lease on its return
	case GrantLease:
		h.checkConfigurationOrder(t, h.node(d.ID), d.Subject)
	case Hold:
		h.aside[d.ID] = true
	case Resume:
		delete(h.aside, d.ID)
	case BeginRestart:
		h.checkBegin(t, h.node(d.ID), h.State.Leases[d.ID])
	}
}

// checkConfigurationOrder checks that the canary goes first, and that otherwise no master overtakes a worker.
func (h *stateMachine) checkConfigurationOrder(t *rapid.T, node *simNode, subject Subject) {
	if h.thawing || subject != Configuration(h.Configuration) || node.ID == h.ConfigurationCanary {
		return
	}
	if canary := h.node(h.ConfigurationCanary); canary != nil && canary.Alive {
		status := canary.Configuration
		require.Contains(t, []string{status.ID, status.Rejected}, subject.ID, "%s overtakes the canary", node.ID)
		require.NotEqual(t, subject.ID, status.Pending, "%s does not wait for the canary's result", node.ID)
	}
	for _, o := range h.nodes {
		_, leased := h.State.Leases[o.ID]
		ready := !o.Master && o.Alive && o.Request.Subject == subject && !leased && !h.Timers[o.ID].missedLease
		require.False(t, node.Master && ready, "master %s overtakes worker %s", node.ID, o.ID)
	}
}

func (h *stateMachine) checkBegin(t *rapid.T, node *simNode, lease Lease) {
	if lease.Subject == Configuration(h.Configuration) {
		h.tries[node.ID] = true
		require.True(t, !h.badConfigs[h.Configuration] || len(h.tries) == 1, "%s applies a configuration that another node rolled back", node.ID)
	}
	image := lease.Image()
	require.True(t, lease.Kind != KindUpgrade || node.Staged == image.Digest || node.Previous.Digest == image.Digest,
		"%s restarts into an image that it does not have", node.ID)
	for _, bad := range h.State.Quarantine {
		require.False(t, bad.Digest == image.Digest && bad.Model == node.Model, "%s tries what is in quarantine", node.ID)
	}
	workers, unavailable := 0, 0
	for _, o := range h.nodes {
		require.False(t, o != node && o.gone && o.Master && node.Master, "%s restarts while %s, another master, is away", node.ID,
			o.ID)
		if !o.Master {
			workers++
			if o.gone && !h.aside[o.ID] {
				unavailable++
			}
		}
	}
	if !node.Master && lease.Kind == KindUpgrade {
		require.Less(t, unavailable, h.max.resolve(workers), "%s is one too many", node.ID)
	}
}

// advance runs the simulation and checks the invariants every minute.
func (h *stateMachine) advance(t *rapid.T, minutes int) {
	for range minutes {
		h.tick()
		if more := h.again(); len(more) > 0 {
			t.Fatalf("the plan is carried out, and not done: %+v", more)
		}
		h.checkVersions(t)
	}
	for _, p := range Status(h.Input).Machines {
		arrived := h.State.Target.Digest == "" || h.State.Target.Matches(p.Image.Digest)
		require.True(t, p.Conditions != nil || p.Step == Staging || p.Step == Draining || arrived, "%+v says nothing", p)
	}
}

func (h *stateMachine) again() []Decision {
	if !h.hasQuorum() {
		return nil
	}
	return Next(h.Input)
}

// checkVersions checks the Kubernetes version skew policy for all healthy nodes.
func (h *stateMachine) checkVersions(t *rapid.T) {
	for _, a := range h.nodes {
		for _, node := range h.nodes {
			if !a.Master || a.HealthyFor == 0 || node.HealthyFor == 0 {
				continue
			}
			newest := a.Running.K3s.Minor
			if node.Master {
				newest++
			}
			if node.Running.K3s.Minor > newest {
				t.Fatalf("K3s 1.%d on %s is too new for %s", node.Running.K3s.Minor, node.ID, a.ID)
			}
		}
	}
}

func (h *stateMachine) pick(t *rapid.T, fit func(*simNode) bool) *simNode {
	var fitting []string
	for _, node := range h.nodes {
		if fit(node) {
			fitting = append(fitting, node.ID)
		}
	}
	if len(fitting) == 0 {
		t.Skip("nobody")
	}
	return h.node(rapid.SampledFrom(fitting).Draw(t, "who"))
}

// start sets a random target. The ledger serializes concurrent users, so sequential calls cover that case.
func (h *stateMachine) start(t *rapid.T) {
	h.Strategy = Strategy{
		MaxUnavailable: h.max,
		UndoOnFailure:  rapid.Bool().Draw(t, "undo on failure"),
		Soak:           time.Duration(rapid.IntRange(0, 20).Draw(t, "soak")) * time.Minute,
	}
	h.commit(Start{Target: rapid.SampledFrom(h.images).Draw(t, "image")})
}

func (h *stateMachine) breakImage(t *rapid.T) {
	image, _ := rapid.SampledFrom(h.images[1:]).Draw(t, "image").ForPlatform(rapid.SampledFrom(platforms).Draw(t, "processor"))
	h.bad[image.Digest] = []string{rapid.SampledFrom([]string{"nuc", "pi"}).Draw(t, "model")}
}

func (h *stateMachine) freeze(*rapid.T) { h.stalePlan, h.staleIndex = h.again(), h.commits }

func (h *stateMachine) thaw(*rapid.T) {
	if h.hasQuorum() && h.staleIndex == h.commits { // else compare-and-set refuses it
		h.thawing = true
		h.commit(h.stalePlan...)
		h.thawing = false
	}
	h.stalePlan = nil
}

func (h *stateMachine) losePower(t *rapid.T) {
	node := h.pick(t, func(node *simNode) bool { return !node.off })
	node.off, node.Alive, node.HealthyFor, node.boots, node.Request = true, false, 0, bootMinutes, RestartRequest{}
}

// requestReboot simulates a user's reboot request.
func (h *stateMachine) requestReboot(t *rapid.T) {
	node := h.pick(t, func(node *simNode) bool { return !node.off && node.boots == 0 && node.Request.Kind != KindK3sRestart })
	node.Request = RestartRequest{Subject: Reboot("")}
}

// requestK3sRestart makes one or all masters request a K3s restart, as new settings, tokens or certificates do.
func (h *stateMachine) requestK3sRestart(t *rapid.T) {
	supported := func(node *simNode) bool { return node.Master && node.HealthyFor > 0 }
	one, all := h.pick(t, supported), rapid.Bool().Draw(t, "all masters")
	for _, node := range h.nodes {
		if node == one || all && supported(node) {
			node.Request = RestartRequest{Subject: K3sRestart()}
		}
	}
}

// configure gives the site a new configuration, which may be faulty.
func (h *stateMachine) configure(t *rapid.T) {
	h.Configuration = fmt.Sprint("configuration ", h.commits)
	h.badConfigs[h.Configuration] = rapid.Bool().Draw(t, "bad")
	h.ConfigurationCanary = ""
	if rapid.Bool().Draw(t, "with a canary") {
		h.ConfigurationCanary = h.pick(t, func(*simNode) bool { return true }).ID
	}
	for _, node := range h.nodes {
		// A configuration that needs no restart cannot make a node unhealthy.
		node.appliesLive = !h.badConfigs[h.Configuration] && rapid.IntRange(0, 3).Draw(t, "restart scope") == 0
	}
	h.tries = map[string]bool{}
}

// assessWorkloads draws what the coordinator concludes from the cluster's workloads.
func (h *stateMachine) assessWorkloads(t *rapid.T) {
	h.Workloads = Assessment{Working: Members{1: 1}}
	switch node := h.pick(t, func(*simNode) bool { return true }); rapid.IntRange(0, 4).Draw(t, "verdict") {
	case 1:
		h.Workloads.Wait = starting
	case 2:
		h.Workloads.LastPods = map[string]condition.Condition{node.ID: condition.LastReadyPod.New()}
	case 3:
		if !h.State.Trial.IsZero() && h.HasChange(h.State.Trial, node.Machine) && h.hasQuorum() {
			h.Workloads.Failure, h.Workloads.Suspect = broken, Suspect{Key: 1, Node: node.ID}
			h.commit(Next(h.Input)...)
			h.Workloads = Assessment{}
		}
	case 4:
		if h.hasQuorum() {
			h.Workloads.Wait, h.Workloads.IsStalled = starting, true
			h.commit(Next(h.Input)...)
			h.Workloads.IsStalled = false // a new trial gets a new assessment, and this one stays stalled
		}
	}
}

func (h *stateMachine) cancelRequest(t *rapid.T) {
	h.pick(t, func(node *simNode) bool { return node.Request.Kind != "" }).Request = RestartRequest{}
}

func (h *stateMachine) powerOn(t *rapid.T) {
	h.turnOn(h.pick(t, func(node *simNode) bool { return node.off }))
}

func (h *stateMachine) turnOn(node *simNode) { node.off, node.heals = false, healMinutes }

func (h *stateMachine) partition(t *rapid.T) {
	node := h.pick(t, func(node *simNode) bool { return !node.partitioned })
	node.partitioned, node.Alive = true, false
}

func (h *stateMachine) rejoin(t *rapid.T) {
	h.pick(t, func(node *simNode) bool { return node.partitioned }).partitioned = false
}

func (h *stateMachine) becomeUnhealthy(t *rapid.T) {
	h.pick(t, func(node *simNode) bool { return true }).unhealthy = true
}

func (h *stateMachine) destroy(t *rapid.T) {
	gone := h.pick(t, func(node *simNode) bool { return node.off && !node.Master }).ID
	delete(h.tries, gone) // the cause of its loss is no longer known
	h.remove(gone)
}

func (h *stateMachine) pause(t *rapid.T) {
	h.commit(Hold{h.pick(t, func(*simNode) bool { return true }).ID, HoldInfo{Reason: byUser("somebody works on it")}})
}

func (h *stateMachine) resume(t *rapid.T) {
	id := rapid.SampledFrom([]string{"", "", h.nodes[0].ID, h.nodes[len(h.nodes)-1].ID}).Draw(t, "whom")
	if id == "" || !h.node(id).gone {
		h.commit(Resume{id})
	}
}

// This test runs rollouts with random events between any two steps.
func TestNext_KeepsAvailabilityGuaranteesUnderRandomFaults(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := newStateMachine(t)
		some := func(t *rapid.T) { h.advance(t, rapid.IntRange(1, 30).Draw(t, "minutes")) }
		t.Repeat(map[string]func(*rapid.T){
			"time": some, "more time": some, "much time": func(t *rapid.T) { h.advance(t, 90) },
			"start": h.start, "break image": h.breakImage, "become unhealthy": h.becomeUnhealthy, "freeze": h.freeze, "thaw": h.thaw,
			"lose power": h.losePower, "power on": h.powerOn, "cut off": h.partition, "rejoin": h.rejoin, "burn": h.destroy,
			"pause": h.pause, "resume": h.resume, "undo": func(*rapid.T) { h.commit(Undo{}) },
			"assess": h.assessWorkloads,
			"ask":    h.requestReboot, "reconfigure": h.requestK3sRestart, "configure": h.configure, "change mind": h.cancelRequest,
			"coordinator": func(t *rapid.T) {
				h.Coordinator, h.Timers = h.pick(t, func(node *simNode) bool { return node.Master }).ID, StepTimers{}
			},
		})
		h.settle(t)
	})
}

// Histories rarely mix many images, platforms and leases, but nodes can report anything. So this test draws the state
// directly.
func TestNext_ReachesFixedPointFromAnyState(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		for range 20 {
			s := randomSite(t)
			decisions := Next(s)
			s.State = Apply(s.State, decisions...)
			require.Empty(t, Next(s), "after %+v", decisions)
		}
	})
}

// randomSite returns a site in the middle of a rollout, in a state that may be inconsistent.
func randomSite(t *rapid.T) Input {
	var images []Image
	for i := range 3 {
		image := Image{Digest: fmt.Sprint("d", i), K3s: lateK3s(rapid.IntRange(33, 34).Draw(t, "minor"))}
		images = append(images, image.withPlatforms(platforms[:2*rapid.IntRange(0, 1).Draw(t, "multi-platform")]))
	}
	rarely := func(label string) bool { return rapid.IntRange(0, 3).Draw(t, label) == 3 }
	s := testSite()
	s.State.Staged, s.State.Undo = true, rarely("undo")
	s.State.Target = images[0]
	s.Strategy.MaxUnavailable.Count = rapid.IntRange(1, 2).Draw(t, "max")
	for _, m := range s.Machines {
		m.Model = rapid.SampledFrom([]string{"nuc", "pi"}).Draw(t, "model")
		m.Platform = rapid.SampledFrom(platforms).Draw(t, "platform")
		drawImage := func(label string) Image {
			image, _ := rapid.SampledFrom(images).Draw(t, label).ForPlatform(m.Platform)
			return image
		}
		m.Running, m.Previous, m.Staged = drawImage("running"), drawImage("previous"), drawImage("staged").Digest
		m.Alive = !rarely("offline")
		if rarely("unhealthy") {
			unhealthy(m)
		}
		if rarely("request") {
			requestsReboot(m)
		}
		if rarely("leased") {
			s.State = Apply(s.State, grantUpgrade(m.ID, drawImage("lease")))
			if rapid.Bool().Draw(t, "started") {
				s.State = Apply(s.State, BeginRestart{m.ID, s.State.Fence})
			}
		}
	}
	return s
}

// settle clears all failures and rolls out a good image, which every machine must reach.
func (h *stateMachine) settle(t *rapid.T) {
	for _, node := range h.nodes {
		node.partitioned, node.unhealthy = false, false
		if node.off {
			h.turnOn(node)
		}
	}
	clear(h.bad)
	h.Workloads = Assessment{Working: Members{1: 1}}
	h.Configuration, h.tries = "the last", map[string]bool{}
	h.advance(t, 60) // let all machines return
	newest := 0
	for _, node := range h.nodes {
		newest = max(newest, node.Running.K3s.Minor, h.State.Leases[node.ID].K3s.Minor) // it may be about to reboot
		h.commit(Resume{node.ID})
	}
	good := Image{Digest: "good", Version: "good", K3s: lateK3s(newest)}.withPlatforms(platforms)
	h.Strategy = Strategy{MaxUnavailable: h.max}
	h.commit(Resume{}, Start{Target: good, Revision: "the last"})
	for range 4 * len(h.nodes) {
		if h.advance(t, 10); Status(h.Input).Phase == PhaseDone {
			break
		}
	}
	report := Status(h.Input)
	for i, node := range h.nodes {
		require.True(t, good.Matches(node.Running.Digest), "%s: %+v", node.ID, report.Machines[i])
		require.Equal(t, "the last", node.Configuration.ID, "%s: %s", node.ID, RequestWaitReason(h.Input, node.ID))
		require.Empty(t, node.Request, "%s never got a lease: %s", node.ID, RequestWaitReason(h.Input, node.ID))
	}
	require.Empty(t, h.State.Leases)
}
