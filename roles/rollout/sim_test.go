package rollout

import (
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// simulation runs a site in virtual time, in steps of one minute. It uses the real planner, and models the ledger,
// gossip and the machines. A machine takes 5 minutes to fetch an image, and 4 to drain, reboot and become healthy.
type simulation struct {
	Input
	nodes  []*simNode
	lapsed time.Duration
	// registry is set while the registry is reachable.
	registry bool
	// bad maps images to the models on which they fail.
	bad map[string][]string
	// incompatible maps images to the models that reject them during staging.
	incompatible map[string][]string
	// badConfigs holds the configurations with which no machine becomes healthy.
	badConfigs map[string]bool
	// badApplications holds the versions whose pods crash. attempt is what the application reconciler works on, and
	// attemptMinutes for how long.
	badApplications map[string]bool
	attempt         uint64
	attemptMinutes  int
	// onCommit is called with every decision, before it is applied.
	onCommit func(Decision)
}

// simNode is a Machine with its private state.
type simNode struct {
	*Machine
	off, partitioned bool
	boots            int // minutes until it is up
	heals            int // minutes until it is healthy, or rolls back
	works            int // minutes that it has spent on its step
	step             Step
	// tried is the fence of the lease under which it restarted. gone is set from BeginRestart until it is healthy
	// again.
	tried uint64
	gone  bool
	// trial means that its image has not passed the health check yet.
	trial bool
	// kept is the configuration to roll back to.
	kept string
	// appliesLive means that it needs no restart for the site's configuration. silent means that it ignores it.
	appliesLive, silent bool
	// unhealthy means that this node alone is not Ready on its next image. stuck means that its drain fails.
	unhealthy, stuck bool
	// full means that its disk has no space for an application. fetched is the minutes spent on the next one.
	full    bool
	fetched int
}

const (
	fetchMinutes, drainMinutes, bootMinutes, healMinutes = 5, 1, 1, 2
	applicationMinutes                                   = 3
	trialMinutes                                         = 10
)

// reported returns a condition that a node reports. The planner passes it on, whatever its code.
func reported(text string) condition.Condition { return condition.Code("Simulated").New("error", text) }

// byUser returns the reason for a user's hold.
func byUser(reason string) condition.List { return condition.PausedByUser.New("reason", reason).List() }

func newSimulation(masters, workers int, runs Image) *simulation {
	s := &simulation{registry: true, bad: map[string][]string{}, incompatible: map[string][]string{}, badConfigs: map[string]bool{}, onCommit: func(Decision) {}}
	s.badApplications = map[string]bool{}
	s.Now, s.Timers = time.Date(2026, 12, 21, 8, 0, 0, 0, time.UTC), StepTimers{}
	for i := range masters {
		s.add(fmt.Sprintf("m%d", i+1), true, runs)
	}
	for i := range workers {
		s.add(fmt.Sprintf("w%d", i+1), false, runs)
	}
	s.Coordinator = "m1"
	return s
}

func (s *simulation) add(name string, master bool, runs Image) *simNode {
	runs, _ = runs.ForPlatform("amd64")
	node := &simNode{Machine: &Machine{
		ID: name, Name: name, Master: master, Alive: true, HealthyFor: 24 * time.Hour, Running: runs,
		UpgradeStatus: UpgradeStatus{Model: "nuc", Platform: "amd64"},
	}}
	s.nodes, s.Machines, s.cachedMasters = append(s.nodes, node), append(s.Machines, node.Machine), nil
	return node
}

func (s *simulation) node(name string) *simNode {
	if i := slices.IndexFunc(s.nodes, func(node *simNode) bool { return node.Name == name }); i >= 0 {
		return s.nodes[i]
	}
	return nil
}

func (s *simulation) remove(name string) {
	s.cachedMasters = nil
	s.nodes = slices.DeleteFunc(s.nodes, func(node *simNode) bool { return node.Name == name })
	s.Machines = slices.DeleteFunc(s.Machines, func(m *Machine) bool { return m.Name == name })
}

// commit applies decisions, as the ledger would.
func (s *simulation) commit(decisions ...Decision) {
	for _, d := range decisions {
		s.onCommit(d)
		s.State = Apply(s.State, d)
	}
}

// hasQuorum reports whether a majority of the masters is online.
func (s *simulation) hasQuorum() bool {
	masters, online := 0, 0
	for _, node := range s.nodes {
		if node.Master {
			masters++
			if node.Alive {
				online++
			}
		}
	}
	return online > masters/2
}

// tick advances the simulation by one minute.
func (s *simulation) tick() {
	s.Now, s.lapsed = s.Now.Add(time.Minute), s.lapsed+time.Minute
	for _, node := range s.nodes {
		s.tickNode(node)
		node.Alive = !node.off && !node.partitioned && node.boots == 0
	}
	s.coordinate(time.Minute)
}

func (s *simulation) coordinate(elapsed time.Duration) {
	if !s.hasQuorum() {
		return
	}
	if c := s.node(s.Coordinator); c == nil || !c.Alive {
		for _, node := range s.nodes {
			if node.Master && node.Alive {
				s.Coordinator, s.Timers = node.ID, StepTimers{}
				break
			}
		}
	}
	s.Timers.Advance(s.Input, elapsed)
	s.reconcileApplication()
	s.commit(Next(s.Input)...)
}

// reconcileApplication models the application reconciler. It has no verdict while a machine is offline.
func (s *simulation) reconcileApplication() {
	desired := s.State.DesiredApplication()
	if desired.Attempt != s.attempt {
		s.attempt, s.attemptMinutes = desired.Attempt, 0
	}
	s.attemptMinutes++
	isAnyOffline := slices.ContainsFunc(s.Machines, func(m *Machine) bool { return !m.Alive })
	switch isBad := s.badApplications[desired.Version]; {
	case !isBad && !s.State.Application.RollbackProblem.IsZero():
		s.commit(RecoverApplication{Desired: desired})
	case desired.Mode != ModeTrial && desired.Mode != ModeRollback:
	case isBad && s.attemptMinutes == trialMinutes:
		s.commit(FailApplication{desired, reported("pod web-1 restarted 5 times"), s.Strategy.UndoOnFailure})
	case !isBad && !isAnyOffline && s.attemptMinutes >= applicationMinutes:
		s.commit(PassApplication{Desired: desired})
	}
}

// stageApplications fetches the applications that a node keeps, and deletes the others.
func (s *simulation) stageApplications(node *simNode) {
	had := node.Applications
	node.Applications, node.ApplicationProblem = nil, condition.Condition{}
	for _, kept := range s.State.KeptApplications() {
		switch {
		case slices.Contains(had, kept.Digest):
		case node.full:
			node.ApplicationProblem = reported("the disk is full")
			continue
		case node.fetched < applicationMinutes-1:
			node.fetched++
			continue
		default:
			node.fetched = 0
		}
		node.Applications = append(node.Applications, kept.Digest)
	}
}

// withApplication returns a bundle of the OS image i, which may be zero.
func (i Image) withApplication(version string) Image {
	if i.Digest != "" && i.Platforms == nil {
		i.Platforms = map[string]string{"amd64": i.Digest}
	}
	i.Digest, i.Version, i.OSVersion = "sha256:bundle-"+version, version, i.Version
	i.Application = Application{Digest: "sha256:application-" + version, Version: version, Bundle: i.Digest}
	return i
}

// tickNode advances one machine by one minute.
func (s *simulation) tickNode(node *simNode) {
	if node.off {
		return
	}
	if node.boots > 0 {
		if node.boots--; node.boots > 0 {
			return
		}
	}
	s.heal(node)
	if node.partitioned || !s.hasQuorum() {
		return // it receives no decisions
	}
	s.stageApplications(node)
	if free := node.Request.Kind == "" || node.Request.Kind == KindConfiguration; free {
		s.followConfiguration(node)
	}
	if lease, has := s.State.Leases[node.ID]; has && lease.Kind != KindUpgrade {
		s.tickRequestedLease(node, lease)
		return
	}
	step, image := s.Input.step(node.Machine)
	if step != node.step {
		node.step, node.works, node.Problem = step, 0, condition.Condition{}
	}
	node.works++
	switch lease := s.State.Leases[node.ID]; {
	case step == Staging && !s.registry:
		node.Problem, node.works = condition.RegistryUnreachable.New("image", image.Version, "error", "timeout"), 0
	case step == Draining && node.stuck:
		node.Problem = condition.TypeRestartPending.Pending("The node's pods could not be evicted: {error}.", "error", "connection refused")
	case step == Staging && node.works >= fetchMinutes && slices.Contains(s.incompatible[image.Digest], node.Model):
		node.Rejected, node.Problem = image.Digest, condition.ImageContractViolated.New("violations", "/bin/sh is missing")
	case step == Staging && node.works >= fetchMinutes:
		node.Staged = image.Digest
	case step == CatchingUp && node.works >= fetchMinutes:
		node.restart(image)
	case step == Draining && lease.Provisional:
		node.DrainedFence = lease.Fence
	case step == Draining && node.works >= drainMinutes:
		s.commit(BeginRestart{node.ID, lease.Fence})
		node.gone = true
	case step == Restarting && node.tried != lease.Fence: // it may have lost power before it could
		node.tried = lease.Fence
		node.restart(image)
	}
}

// followConfiguration applies the site's configuration or requests a lease for it, regardless of any order.
func (s *simulation) followConfiguration(node *simNode) {
	node.Request = RestartRequest{}
	switch status := &node.Configuration; {
	case status.ID == s.Configuration, status.Rejected == s.Configuration, node.silent:
	case node.appliesLive && !node.gone:
		status.ID = s.Configuration
	default:
		node.Request = RestartRequest{Subject: Configuration(s.Configuration)}
	}
}

// tickRequestedLease advances a machine that holds a requested lease by one minute.
func (s *simulation) tickRequestedLease(node *simNode, lease Lease) {
	switch {
	case lease.Provisional:
		node.DrainedFence = lease.Fence
	case !lease.Started && node.Request.Subject == lease.Subject && !node.stuck:
		s.commit(BeginRestart{node.ID, lease.Fence})
		node.gone = true
	case lease.Started && node.tried != lease.Fence:
		node.tried, node.Request = lease.Fence, RestartRequest{}
		if lease.Kind == KindConfiguration && node.Configuration.ID != lease.Subject.ID {
			node.kept, node.Configuration.ID = node.Configuration.ID, lease.Subject.ID
			node.Configuration.Pending = lease.Subject.ID
		}
		if lease.Kind != KindK3sRestart {
			node.boot()
		} else {
			node.HealthyFor, node.heals = 0, healMinutes
		}
	}
}

// restart arms an image and boots it.
func (node *simNode) restart(image Image) {
	if image.Digest != node.Running.Digest {
		node.trial = image.Digest != node.Previous.Digest
		node.Previous, node.Running = node.Running, image
	}
	node.Staged = ""
	node.boot()
}

func (node *simNode) boot() {
	node.HealthyFor, node.Alive, node.boots, node.heals = 0, false, bootMinutes, healMinutes
}

// heal advances the health check of a running machine.
func (s *simulation) heal(node *simNode) {
	bad := node.trial && slices.Contains(s.bad[node.Running.Digest], node.Model)
	switch {
	case node.HealthyFor > 0:
		node.HealthyFor += time.Minute
	case s.violatesSkew(node.Machine):
	case s.badConfigs[node.Configuration.ID]:
		if node.heals--; node.heals <= 0 {
			node.Configuration.Rejected, node.Configuration.ID = node.Configuration.ID, node.kept
			node.Configuration.Pending = ""
			node.boot()
		}
	case bad || node.trial && node.unhealthy:
		if node.heals--; node.heals <= healMinutes-trialMinutes {
			if bad {
				node.Rejected, node.RollbackReason = node.Running.Digest, condition.ComponentFailed.New("component", "K3s")
			}
			node.Running, node.Previous, node.trial, node.unhealthy = node.Previous, Image{}, false, false
			node.boot()
		}
	default:
		if node.heals--; node.heals <= 0 {
			node.HealthyFor, node.trial, node.Configuration.Pending = time.Minute, false, ""
			if lease, has := s.State.Leases[node.ID]; lease.Started && lease.Fence == node.tried {
				node.CompletedFence, node.gone = lease.Fence, false
			} else if !has { // the lease was abandoned
				node.gone = false
			}
		}
	}
}
