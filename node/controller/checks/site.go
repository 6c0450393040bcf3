package checks

import (
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// membersOf returns the nodes that must be present. A worker gets no reports, so it leaves out the other workers that
// are online. It evaluates the site only while no master answers, and then finds the masters absent or silent.
func membersOf(s *site.Snapshot, now time.Time) (all []health.Node) {
	states := s.Health(now)
	isWorker := func(id roles.NodeID) bool { return !s.State.Roles[id].IsMaster() }
	for _, id := range site.WatchedNodes(s.State) {
		n := health.Node{ID: id, IsMaster: !isWorker(id)}
		switch state := states[id]; {
		case roles.HasLeft(s.View, id) && id != s.Self, !state.Alive && s.State.HasJustJoined(id, state):
			continue
		case !state.Alive:
			n.Absence = state.Absence(id)
		case state.Conflict:
			n.Absence = condition.IdentityConflict.New()
		case isWorker(s.Self) && isWorker(id) && id != s.Self:
			continue
		}
		all = append(all, n)
	}
	return all
}

// isChanging reports whether Muster is changing the application.
func isChanging(s *site.Snapshot) bool {
	mode := s.RolloutState.Application.Mode
	return mode == rollout.ModeTrial || mode == rollout.ModeRollback
}

// decideApplication returns the result for a site that has no application to observe, or false.
func decideApplication(s *site.Snapshot) (health.Result, bool) {
	state := s.RolloutState
	// Until a site's first release is resolved, it may well be a bundle.
	isUnresolved := s.Settings.Release != "" && len(state.History) == 0
	switch {
	case !s.State.Policy.Kubernetes:
	case state.Application.Mode == rollout.ModeFailed:
		return health.ResultOf(state.Application.Outcome()...), true
	case state.Application.Mode != rollout.ModeNone:
		return health.Result{}, false
	case isUnresolved, !state.Target.Application.IsZero() && !state.Undo:
		return health.ResultOf(condition.ApplicationNotInstalled.New()), true
	}
	return health.NotApplicable(), true
}

// MissingVoter reports a site that has fewer masters than configured, or lacks the vote of its witness.
func MissingVoter(s roles.State) condition.Condition {
	switch wanted, masters := s.Policy.MasterCount(), len(s.Voters()); {
	case masters < wanted:
		return condition.MasterSlotsOpen.New("open", wanted-masters, "total", wanted)
	case s.NeedsTiebreaker() && !s.Tiebreaker.IsStoredOn(s.Policy.Witness):
		return condition.WitnessNotVoting.New()
	}
	return condition.Condition{}
}

// decideRedundancy counts the masters. Each of them also runs [Redundancy].
func decideRedundancy(s *site.Snapshot) health.Result {
	wanted := s.State.Policy.MasterCount()
	masters := s.State.Voters()
	online := 0
	for _, id := range masters {
		if s.IsOnline(id) {
			online++
		}
	}
	switch {
	case wanted == 1:
		return health.NotApplicable()
	case online < wanted && len(masters) >= wanted:
		return health.ResultOf(condition.ControlPlaneDegraded.New("ready", online, "total", wanted))
	}
	return health.ResultOf(MissingVoter(s.State))
}

// revisionCheck passes if the site runs its configuration and its release, or has not missed a whole window for them.
// It also fails if any planned reboot has stalled, or its drain has failed.
type revisionCheck struct {
	// currentAt is when the site was last seen up to date. A spare that joins with an old image has missed no window.
	currentAt time.Time
	// blocker is the object of the gate, the node with the restart hook or the workload that has held up a reboot since
	// blockedSince.
	blocker      string
	blockedSince time.Time
	// postponement is the last failed drain, or whatever has postponed that node's reboot since.
	postponement condition.Condition
}

// stallTimeout is how long a reboot may wait for one object or hook. Rebuilding a large volume takes hours.
const stallTimeout = 4 * time.Hour

// stalledReboot returns what a planned reboot has waited for too long, or nil.
func (c *revisionCheck) stalledReboot(in rollout.Input) condition.List {
	wait, blocker := in.Gate, in.Gate.Args["object"]
	for _, m := range in.Machines {
		if blocker == "" && m.Alive && m.Postponement.Code == condition.RestartHookFailed {
			wait, blocker = m.Postponement.About(m.ID), m.ID
		}
	}
	if w := in.Workloads.Wait; blocker == "" {
		wait, blocker = w, w.Args["workload"]
	}
	if blocker == "" || blocker != c.blocker {
		c.blocker, c.blockedSince = blocker, in.Now
	}
	if in.Now.Sub(c.blockedSince) < stallTimeout {
		return nil
	}
	return condition.List{condition.RebootStalled.New("duration", stallTimeout), wait}
}

// failedDrain returns the failure of a drain whose reboot is still wanted, or nil. It outlasts the node's next attempt,
// so that the alert does not end and fire again.
func (c *revisionCheck) failedDrain(in rollout.Input) condition.List {
	for _, m := range in.Machines {
		isSameNode := m.ID == c.postponement.Node && !m.Postponement.IsZero()
		if isSameNode || (m.Alive && m.Postponement.Code == condition.DrainFailed) {
			c.postponement = m.Postponement.About(m.ID)
		}
	}
	if c.postponement.Code != condition.DrainFailed {
		return nil
	}
	lease, isLeased := in.State.Leases[c.postponement.Node]
	isDraining := isLeased && !lease.Started
	if _, isWaiting := in.GatedReboots()[c.postponement.Node]; !isWaiting && !isDraining {
		c.postponement = condition.Condition{}
	}
	return c.postponement.List()
}

func (c *revisionCheck) decide(in rollout.Input, configuration api.Configuration) health.Result {
	if stall := append(c.stalledReboot(in), c.failedDrain(in)...); len(stall) > 0 {
		return failure(stall)
	}
	if wait := in.Workloads.Wait; !wait.IsZero() && wait.Report(nil).Severity == condition.Warning {
		return failure(wait.List())
	}
	if configuration.State == api.ConfigurationHalted {
		return failure(resultOf(configuration.Conditions).Causes)
	}
	var pendingSince time.Time
	isApplying := configuration.State == api.ConfigurationProgressing || configuration.State == api.ConfigurationDeferred
	if isApplying && configuration.Revision != nil {
		pendingSince = configuration.Revision.CreatedAt
		for _, o := range configuration.Overrides {
			if o.User == "" && o.At.After(pendingSince) {
				pendingSince = o.At
			}
		}
	}
	if history := in.State.History; in.State.Target.Digest != "" && len(history) > 0 {
		switch report := rollout.Status(in); report.Phase {
		case rollout.PhaseDone:
		case rollout.PhaseHalted:
			return failure(report.Conditions)
		default:
			if at := history[len(history)-1].At; pendingSince.IsZero() || at.Before(pendingSince) {
				pendingSince = at
			}
		}
	}
	if pendingSince.IsZero() {
		c.currentAt = in.Now
		return health.ResultOf()
	}
	if c.currentAt.After(pendingSince) {
		pendingSince = c.currentAt
	}
	return health.ResultOf(in.Overdue(pendingSince))
}

func failure(causes condition.List) health.Result {
	return health.Result{State: api.CheckFailing, Causes: causes}
}
