package rollout

import (
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// Pair identifies an application together with the site's values for it. Only pairs are tried, accepted and restored.
type Pair struct {
	Digest string `json:"digest,omitempty"`
	Values string `json:"values,omitempty"`
}

// Pair returns the application's identity in a trial.
func (a Application) Pair() Pair { return Pair{Digest: a.Digest, Values: a.Values} }

// bringsApplication reports whether the target has an application, and is not being undone.
func (s State) bringsApplication() bool { return !s.Target.Application.IsZero() && !s.Undo }

// WantedApplication returns the pair that the site should try next, unless it runs it. If the target brings no
// application, that is the current one, provided that the values were written for it.
func (s State) WantedApplication() Application {
	wanted := s.Target.Application
	if !s.bringsApplication() {
		wanted = s.Application.current()
		if wanted.IsZero() || wanted.Digest != s.Pair.Digest {
			return Application{}
		}
	}
	wanted.Values = s.Pair.Values
	return wanted
}

// IsPaired reports whether [State.WantedApplication] has the release and the values of one revision of the site's
// configuration. The two arrive at different times, because a registry must resolve the release.
func (s Input) IsPaired() bool { return !s.IsReleaseDue() && s.State.Pair.Values == s.Values }

// planValues adopts the configuration's values once its release is the target. They also wait for the rest of their
// revision, which may restart nodes or be rejected.
func (p *planner) planValues() {
	if p.State.Pair.Values != p.Values && !p.IsReleaseDue() && !p.ConfigurationPending {
		p.decide(SetValues{p.Values})
	}
}

// UsedValues returns the IDs of the values that the site may still apply, or whose text a status may quote.
func (s State) UsedValues() []string {
	a := s.Application
	all := []string{s.Pair.Values}
	for _, application := range append([]Application{a.Trial, a.Good, a.Previous, a.Failed}, a.Retained...) {
		all = append(all, application.Values)
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(id string) bool { return id == "" })
}

// ValuesStatus returns how far the application is with the configuration's values, and the conditions that explain it.
func (s Input) ValuesStatus() (ReleaseState, condition.List) {
	a := s.State.Application
	isAccepted := a.Good.Values == s.Values && a.current().Values == s.Values && a.Mode != ModeRollback
	switch {
	case a.Mode == ModeNone, isAccepted, s.WithoutKubernetes:
		return ReleaseDone, nil
	case !s.IsPaired():
		return ReleaseProgressing, nil
	case a.Mode == ModeTrial, a.Mode == ModeRollback:
		return ReleaseProgressing, append(a.Outcome(), s.ApplicationProgress.List()...)
	case s.isTrialHalted():
		return ReleaseHalted, slices.Concat(s.State.HaltReason, a.Outcome())
	case !s.needsTrial():
		return ReleaseHalted, condition.ValuesRejected.New("version", a.Version()).List()
	}
	if wait := s.trialDeferral(); !wait.IsZero() {
		return ReleaseDeferred, wait.List()
	}
	return ReleaseProgressing, s.trialBlocker()
}

// IsHaltedByApplication reports whether the rollout has halted because a pair has failed.
func (s State) IsHaltedByApplication() bool {
	return s.HaltReason.Has(condition.ApplicationRejected) || s.HaltReason.Has(condition.ChartInvalid)
}

// Decisions about the wanted pair.
type (
	// SetValues pairs the target with other values, and ends a halt that the previous pair has caused. The planner issues
	// it, see [Next].
	SetValues struct{ Values string }
	// Repair is a user's request to make the cluster match the good pair again, whatever the target is. Unlike a trial,
	// it has no [Baseline], so every object must work. It has no effect outside [ModeInstalled].
	Repair struct{}
)

func (d SetValues) apply(s *State) {
	if s.IsHaltedByApplication() {
		s.clearHalt()
		s.Undo = s.Withdrawn
	}
	a := &s.Application
	s.Pair = Pair{Digest: a.current().Digest, Values: d.Values}
	if !s.Target.Application.IsZero() && !s.Withdrawn { // the configuration names it, even if its OS was rolled back
		s.Pair.Digest = s.Target.Application.Digest
	}
	switch {
	case s.Pair != a.Good.Pair() || !a.canRollBack():
	case a.Mode == ModeTrial:
		a.beginRollback()
	case a.Failed.Digest == a.Good.Digest:
		a.Failed = Application{}
		a.Reason = condition.Condition{}
	}
}

func (Repair) apply(s *State) {
	if a := &s.Application; a.Mode == ModeInstalled {
		a.Mode = ModeRollback
		a.Attempt++
		a.IsRepair = true
		a.RollbackProblem = condition.Condition{}
	}
}

// Describe implements [Decision].
func (SetValues) Describe(func(string) string) string { return "the application's values have changed" }

// Describe implements [Decision].
func (Repair) Describe(func(string) string) string { return "repairing the application" }
