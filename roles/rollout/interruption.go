package rollout

import (
	"maps"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/skew"
)

// InterruptionKind is a kind of planned change that can interrupt a working application. Nothing else waits for the
// maintenance window. In particular, a [KindK3sRestart] does not: it renews a certificate or a token, or completes a
// change that has waited already.
type InterruptionKind string

// The kinds of interruption.
const (
	InterruptionPolicy      InterruptionKind = "policy"      // the masters or the virtual IP change, so K3s restarts
	InterruptionK3s         InterruptionKind = "k3s"         // a node restarts K3s for a configuration
	InterruptionManifests   InterruptionKind = "manifests"   // a node gives K3s other manifests
	InterruptionReboot      InterruptionKind = "reboot"      // a node reboots for a configuration
	InterruptionRejoin      InterruptionKind = "rejoin"      // a node rejoins the cluster with another name or role
	InterruptionUpgrade     InterruptionKind = "upgrade"     // a node reboots into another OS image
	InterruptionApplication InterruptionKind = "application" // another bundle or other values replace pods
	InterruptionRelease     InterruptionKind = "release"     // an unresolved release, which may cause the previous two
)

// Interruption is one that the site's configuration has yet to cause.
type Interruption struct {
	Kind InterruptionKind
	// Node is the ID of the node that restarts. Version is that of the OS image or the application.
	Node, Version string
	// Running is the version that it replaces, if any.
	Running string
	// K3s is the version in the OS image, and RunningK3s the node's. They are zero if they are unknown.
	K3s, RunningK3s skew.Version
	// Notes are those of the OS image.
	Notes []string
	// Deferral is what it waits for unless the change is urgent, if anything.
	Deferral condition.Condition
}

// deferral is the one rule for the maintenance window and the pause. It returns what an interruption waits for now. Only
// a pause holds up a repair.
func (s *Input) deferral(isUrgent, isRepair bool) condition.Condition {
	_, paused := s.activeHold("")
	opening, _ := s.Window.next(s.Now)
	switch {
	case isUrgent:
	case paused:
		return condition.WaitingForResume.New()
	case isRepair, !s.hasWorkloads():
	case s.Now.Before(opening):
		return condition.WaitingForWindow.New("time", opening.Format(displayTimeLayout))
	}
	return condition.Condition{}
}

// hasWorkloads reports whether the site has anything to interrupt. Without a bundle, Muster cannot know and assumes so.
func (s *Input) hasWorkloads() bool {
	if s.WithoutKubernetes || !s.State.Application.Good.IsZero() {
		return true
	}
	awaitsBundle := s.State.bringsApplication()
	if s.IsReleaseDue() {
		awaitsBundle = s.ReleaseIsBundle
	}
	return !awaitsBundle && !s.IsForming
}

// Deferral returns what an interruption that repairs nothing waits for now, if the site's configuration causes it.
func (s *Input) Deferral() condition.Condition { return s.deferral(s.State.Urgent, false) }

func (s *Input) upgradeDeferral() condition.Condition {
	return s.deferral(s.State.Urgent, s.State.Undo || s.isRevert())
}

// isRevert reports whether the configuration has returned to the previous pair, as after `git revert`. The way forward
// from there is a release like any other, although that pair is then the previous one.
func (s *Input) isRevert() bool {
	a := s.State.Application
	if a.Previous.IsZero() || !s.IsPaired() || s.State.WantedApplication().Pair() != a.Previous.Pair() {
		return false
	}
	firstStart := func(of Application) int {
		return slices.IndexFunc(s.State.History, func(e HistoryEntry) bool { return e.ApplicationDigest == of.Digest })
	}
	return s.State.Target.Digest == a.Previous.Bundle && firstStart(a.Previous) < firstStart(a.Good)
}

// trialDeferral counts a trial as a repair if it changes nothing, if a failed one has left the application broken, or
// if the application is down.
func (s *Input) trialDeferral() condition.Condition {
	a := s.State.Application
	wanted := s.State.WantedApplication().Pair()
	hasFailedRollback := !a.RollbackProblem.IsZero() && !a.IsRepair
	isBroken := a.Mode == ModeFailed || hasFailedRollback
	restoresKnownPair := wanted == a.Good.Pair() || s.isRevert()
	return s.deferral(s.State.Urgent, isBroken || restoresKnownPair || s.ApplicationDown)
}

// requestInterruption returns the interruption that a node requests, or "" if its request causes none.
func (s *Input) requestInterruption(m *Machine) InterruptionKind {
	switch scope := m.Configuration.RestartScope; {
	case m.Request.Kind == KindReboot, m.Request.Kind == KindReassignment: // both stop all of the node's pods
		return InterruptionReboot
	case m.Request.Kind != KindConfiguration:
	case scope == "machine":
		return InterruptionReboot
	case scope == "k3s" && !s.WithoutKubernetes:
		return InterruptionK3s
	case scope == "pods" && !s.WithoutKubernetes:
		return InterruptionManifests
	}
	return ""
}

func (s *Input) requestDeferral(m *Machine) condition.Condition {
	kind := s.requestInterruption(m)
	if kind == "" {
		return condition.Condition{}
	}
	followsSite := s.requestsSiteConfiguration(m) || m.Request.Kind == KindReassignment
	isUrgent := m.Request.Now || (s.State.Urgent && followsSite)
	isRepair := kind != InterruptionReboot && m.Configuration.NeedsRepair
	// That restores fault tolerance, or completes a change of the policy that has waited already.
	isResizing := m.Request.Kind == KindReassignment && m.ID == s.Resizing
	return s.deferral(isUrgent, isRepair || isResizing || s.requestOf(m).isRollback())
}

// pause returns the site's hold, and reports whether it stops the rollout.
func (s *Input) pause() (HoldInfo, bool) {
	return s.State.Holds[""], s.State.IsPaused(s.Now)
}

// Preview returns the interruptions that lie between the site and its configuration. The caller sets the machines'
// requests for that configuration. release is what a due [Input.Release] resolves to, or zero if that is not known.
func (s Input) Preview(release Image) (all []Interruption) {
	s.State = Apply(s.State, SetUrgent{})
	maps.DeleteFunc(s.State.Holds, func(id string, hold HoldInfo) bool { return id != "" && !hold.Until.IsZero() })
	before := s
	if s.IsReleaseDue() && (release.Digest != "" || s.hasNoRelease()) {
		release.K3s = s.k3sIn(release)
		release.Notes = s.State.findImage(release.Digest).Notes
		s.State = Apply(s.State, s.StartRelease(release))
	}
	for _, id := range s.Reassigning {
		all = append(all, Interruption{Kind: InterruptionRejoin, Node: id, Deferral: s.Deferral()})
	}
	if s.PolicyPending {
		all = append(all, Interruption{Kind: InterruptionPolicy, Deferral: s.Deferral()})
	}
	for _, m := range s.Machines {
		if kind := s.requestInterruption(m); kind != "" && s.requestsSiteConfiguration(m) {
			all = append(all, Interruption{Kind: kind, Node: m.ID, Deferral: s.requestDeferral(m)})
		}
	}
	if s.IsReleaseDue() {
		return append(all, Interruption{Kind: InterruptionRelease, Deferral: s.Deferral()})
	}
	if !s.IsPaired() {
		s.State = Apply(s.State, SetValues{s.Values})
	}
	isRunning := !s.State.IsHalted() || s.State.Undo
	for _, m := range s.Machines {
		for _, outcome := range before.outcomes(m) {
			if image, _ := s.desiredImage(outcome); isRunning && image.Digest != outcome.Running.Digest {
				all = append(all, Interruption{
					Kind: InterruptionUpgrade, Node: m.ID, Deferral: s.upgradeDeferral(), Notes: image.Notes,
					Version: image.Version, K3s: image.K3s, Running: outcome.Running.Version, RunningK3s: outcome.Running.K3s,
				})
				break
			}
		}
	}
	mayRetry := before.hasSupersededTrial() && s.State.bringsApplication()
	if mayRetry || (s.needsTrial() && !s.isTrialHalted()) {
		all = append(all, Interruption{
			Kind: InterruptionApplication, Deferral: s.trialDeferral(),
			Version: s.State.WantedApplication().Version, Running: s.State.Application.Version(),
		})
	}
	return all
}

// hasSupersededTrial reports whether the configuration's pair will replace one on trial, which may fail first.
func (s *Input) hasSupersededTrial() bool {
	return !s.IsPaired() && s.State.Application.Mode == ModeTrial
}

// outcomes returns the states in which the rollout so far may leave a machine.
func (s Input) outcomes(m *Machine) []*Machine {
	booted := func(m Machine, image Image) *Machine {
		if image.Digest != m.Running.Digest {
			m.Previous = m.Running
			m.Running = image
		}
		return &m
	}
	all := []*Machine{m}
	switch lease := s.State.Leases[m.ID]; {
	case lease.Kind != KindUpgrade:
	case lease.Started:
		all[0] = booted(*m, lease.Image())
	default:
		all = append(all, booted(*m, lease.Image()))
	}
	mayBeUndone := s.Strategy.UndoOnFailure && s.hasSupersededTrial()
	if s.State.Undo || mayBeUndone {
		s.State.Undo = true // s is a copy
		previous, _ := s.desiredImage(all[0])
		all = append(all, booted(*all[0], previous))
	}
	return all
}

// SetUrgent sets [State.Urgent].
type SetUrgent struct{ Urgent bool }

func (d SetUrgent) apply(s *State) { s.Urgent = d.Urgent }

// Describe implements [Decision].
func (d SetUrgent) Describe(func(string) string) string {
	if d.Urgent {
		return "the current change proceeds outside the maintenance window"
	}
	return "the maintenance window applies again"
}

// planUrgency ends the effect of --now once the live nodes have finished or failed, so that a node that returns later, or
// a retry, waits for the window. It ends --skip-gates likewise, but that lasts while the change waits for the window.
func (p *planner) planUrgency() {
	if p.State.Urgent && !p.isUnderway() {
		p.decide(SetUrgent{})
	}
	if p.State.SkipsGates && !p.HasPendingChange() {
		p.decide(SkipGates{})
	}
}

func (s *Input) isUnderway() bool {
	isRestarting := slices.ContainsFunc(s.Machines, func(m *Machine) bool { return m.Alive && s.isLeased(m) })
	switch {
	case s.PolicyPending, len(s.Reassigning) > 0, isRestarting, s.ConfigurationPending && !s.isConfigurationHalted():
		return true
	case s.ConfigurationPending && !s.IsPaired(), s.IsReleaseDue() && s.Follow != "":
		return false
	}
	release, _ := s.ReleaseStatus()
	values, _ := s.ValuesStatus()
	return release == ReleaseProgressing || (values == ReleaseProgressing && s.IsPaired())
}
