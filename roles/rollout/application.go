package rollout

import (
	"fmt"
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// Application is the part of a bundle that runs in Kubernetes: Helm charts and their container images. The zero value
// is no application.
type Application struct {
	// Digest ("sha256:…") is that of the application manifest, and identifies the application.
	Digest string `json:"digest"`
	// Version is the bundle's version, of at most MaxVersionLength bytes.
	Version string `json:"version"`
	// Bundle is the digest of the signed index that lists the manifest. Source is a reference that is pinned to it.
	Bundle string `json:"bundle"`
	Source string `json:"source,omitempty"`
	// Platforms lists the platforms ("linux/arm64") whose container images the bundle has. Empty means all.
	Platforms []string `json:"platforms,omitempty"`
	// NoRollback means that no earlier application may be installed automatically once this one has been tried.
	NoRollback bool `json:"no_rollback,omitempty"`
	// Values is the ID of the site's values for it, or "" if there are none. It is not set in [State.Target].
	Values string `json:"values,omitempty"`
}

// IsZero reports whether there is no application.
func (a Application) IsZero() bool { return a.Digest == "" }

// Supports reports whether nodes of a platform can run the application. An unknown platform ("") is supported.
func (a Application) Supports(platform string) bool {
	return len(a.Platforms) == 0 || platform == "" || slices.Contains(a.Platforms, platform)
}

// ApplicationMode says what the application reconciler does.
//
//	             BeginTrial           FailApplication, Undo
//	installed ──────────────► trial ────────────────────────► rollback, or failed if none is possible
//	    ▲                       │                                │
//	    └─── PassApplication ───┴────────────────────────────────┘
//
// A rollback always ends: FailApplication leads from there to installed too, with a [ApplicationState.RollbackProblem].
// [BeginTrial] is possible in every mode. [Undo] and [Repair] also lead from installed to rollback.
type ApplicationMode string

// The values appear in `muster rollout status -o json`.
const (
	// ModeNone means that the site has never had an application.
	ModeNone ApplicationMode = ""
	// ModeInstalled keeps the good application installed, for example after a restore of the datastore. It has no verdict.
	ModeInstalled ApplicationMode = "installed"
	// ModeTrial installs a new pair with its hooks, and assesses it.
	ModeTrial ApplicationMode = "trial"
	// ModeRollback installs the good application again without hooks, and waits until it is ready.
	ModeRollback ApplicationMode = "rollback"
	// ModeFailed leaves a failed application in place, because it is the site's first or forbids a rollback.
	ModeFailed ApplicationMode = "failed"
)

// ApplicationState is the state of a site's application. It outlives the target that brought the application.
type ApplicationState struct {
	Mode ApplicationMode `json:"mode,omitempty"`
	// Attempt increases with every trial and every rollback. It fences verdicts: one on an earlier attempt has no effect.
	Attempt uint64 `json:"attempt,omitempty"`
	// Good is the last pair that passed its trial. Previous is the last one with another bundle, which [Undo] returns to.
	Good     Application `json:"good,omitzero"`
	Previous Application `json:"previous,omitzero"`
	// GoodAttempt and PreviousAttempt are the attempts in which they passed. What later attempts installed has not passed.
	GoodAttempt     uint64 `json:"good_attempt,omitempty"`
	PreviousAttempt uint64 `json:"previous_attempt,omitempty"`
	// Retained are earlier applications with a chart that is still installed, and needs their images. The newest is first.
	Retained []Application `json:"retained,omitempty"`
	// RolledBack means that a later application has been applied since Good, which may have left newer CRDs.
	RolledBack bool `json:"rolled_back,omitempty"`
	// Trial is the application on trial. It is set only in ModeTrial.
	Trial Application `json:"trial,omitzero"`
	// Failed is the application that failed the last trial, and Reason says why. The next trial clears both.
	Failed Application         `json:"failed,omitzero"`
	Reason condition.Condition `json:"reason,omitzero"`
	// RollbackProblem is why the rollback failed. It stays until Good is healthy again, or the next trial begins.
	RollbackProblem condition.Condition `json:"rollback_problem,omitzero"`
	// IsRepair means that the rollback in progress, or RollbackProblem, is that of a [Repair].
	IsRepair bool `json:"repair,omitempty"`
	// Irreversible means that an application with NoRollback has been tried since Good passed.
	Irreversible bool `json:"irreversible,omitempty"`
	// IsRepeated means that the trial has replaced one of the same pair.
	IsRepeated bool `json:"repeated,omitempty"`
	// Baseline is recorded before a trial, or its bundle's OS, first changes Good. It also applies to the rollback.
	Baseline Baseline `json:"baseline,omitzero"`
}

// Baseline holds what worked and what did not before a trial.
type Baseline struct {
	IsRecorded bool `json:"recorded,omitempty"`
	// Broken are the reconciler's keys for at most MaxBaseline objects.
	Broken []uint32 `json:"broken,omitempty"`
	// Answering are its keys for as many objects whose requests succeeded.
	Answering []uint32 `json:"answering,omitempty"`
}

// DesiredApplication is the application reconciler's work.
type DesiredApplication struct {
	// Application should be installed now. It is zero in ModeNone and ModeFailed, in which nothing may be changed.
	Application
	Mode ApplicationMode
	// Attempt identifies the trial or rollback in [PassApplication] and [FailApplication]. When it changes, the deadline
	// and the soak time (Strategy.Soak) start again, even for the same application.
	Attempt uint64
}

// DesiredApplication returns what should be installed now. Pauses and maintenance windows have been taken into account:
// they delay the start of a trial, and never interrupt one.
func (s State) DesiredApplication() DesiredApplication {
	a := s.Application
	desired := DesiredApplication{Mode: a.Mode, Attempt: a.Attempt}
	switch a.Mode {
	case ModeTrial:
		desired.Application = a.Trial
	case ModeInstalled, ModeRollback:
		desired.Application = a.Good
	}
	return desired
}

// KeptApplications returns the applications that every node keeps in its store, without duplicates. The most urgent
// comes first: those whose pods may be running, then the target's, then the earlier ones.
func (s State) KeptApplications() (kept []Application) {
	a := s.Application
	all := slices.Concat([]Application{a.Trial, a.Good, s.Target.Application}, a.Retained, []Application{a.Previous})
	if a.Mode == ModeFailed {
		all[0] = a.Failed
	}
	for _, next := range all {
		isKept := func(k Application) bool { return k.Digest == next.Digest }
		if !next.IsZero() && !slices.ContainsFunc(kept, isKept) {
			kept = append(kept, next)
		}
	}
	return kept
}

// HasFailedApplication reports whether a failed trial needs attention: the application is still the target's, or the
// site has not recovered from it.
func (s State) HasFailedApplication() bool {
	a := s.Application
	hasRecovered := a.Mode == ModeInstalled && a.RollbackProblem.IsZero()
	return !a.Failed.IsZero() && (!hasRecovered || s.wantsFailedPair())
}

// AwaitsLateStart reports whether the site's first application has failed only because a pod was not ready in time, as
// during a long restore of its data. It gets one more trial when it has started, see [RepeatTrial].
func (s State) AwaitsLateStart() bool {
	a := s.Application
	isFirstFailure := a.Mode == ModeFailed && a.Good.IsZero() && !a.IsRepeated
	isStillWanted := s.IsHaltedByApplication() && !s.Undo && a.Failed.Pair() == s.WantedApplication().Pair()
	return isFirstFailure && isStillWanted && a.Reason.Code == condition.PodNotReady
}

// wantsFailedPair reports whether the pair that failed is still the one that the site should run.
func (s State) wantsFailedPair() bool {
	failed := s.Application.Failed.Pair()
	isTarget := !s.Withdrawn && failed == Pair{s.Target.Application.Digest, s.Pair.Values}
	return isTarget || failed == s.WantedApplication().Pair()
}

// current returns the application that is installed, or is being installed.
func (a ApplicationState) current() Application {
	switch a.Mode {
	case ModeFailed:
		return a.Failed
	case ModeTrial:
		return a.Trial
	}
	return a.Good
}

// Version returns the version of the application that is installed, or is being installed.
func (a ApplicationState) Version() string { return a.current().Version }

// Outcome describes a trial or rollback in progress, or what became of a failed trial. It is empty otherwise.
func (a ApplicationState) Outcome() condition.List {
	switch {
	case a.Mode == ModeTrial:
		return condition.ApplicationOnTrial.New("version", a.Trial.Version).List()
	case a.IsRepair && a.Mode == ModeRollback:
		return condition.ApplicationRepairing.New("version", a.Good.Version).List()
	case a.IsRepair:
		return condition.List{condition.ApplicationRepairFailed.New("version", a.Good.Version), a.RollbackProblem}
	case !a.RollbackProblem.IsZero():
		return condition.List{condition.ApplicationRollbackFailed.New("version", a.Good.Version), a.RollbackProblem}
	case a.Mode == ModeRollback:
		return condition.ApplicationRollingBack.New("version", a.Good.Version).List()
	case a.Mode == ModeFailed:
		return condition.ApplicationCannotRollBack.New("version", a.Failed.Version).List()
	case a.Failed.Digest == a.Good.Digest && a.Failed.Values != a.Good.Values:
		return condition.ValuesRejected.New("version", a.Good.Version).List()
	case !a.Failed.IsZero():
		return condition.ApplicationRolledBack.New("version", a.Good.Version).List()
	}
	return nil
}

// UndoBlocker returns why [Undo] would leave a bundle in place, or no condition.
func (s State) UndoBlocker() condition.Condition {
	if s.ChangesOS {
		return condition.Condition{}
	}
	return s.applicationUndoBlocker()
}

func (s State) applicationUndoBlocker() condition.Condition {
	wanted, after := s.Target.Application, Apply(s, Undo{})
	remains := after.DesiredApplication().Digest == wanted.Digest || after.Application.Mode == ModeFailed
	if wanted.IsZero() || !remains {
		return condition.Condition{}
	}
	return condition.ApplicationCannotRollBack.New("version", wanted.Version)
}

// Decisions about the application. Only the coordinator may commit them.
type (
	// BeginTrial puts a pair on trial, in place of any other. The planner issues it, see [Next].
	BeginTrial struct{ Application Application }
	// PassApplication is the reconciler's verdict that a trial has passed, or that a rollback is complete.
	// After a trial, Retained replaces that of the [ApplicationState].
	PassApplication struct {
		Desired  DesiredApplication
		Retained []Application
	}
	// FailApplication is the reconciler's verdict that a trial has failed. It begins the rollback if one is possible,
	// and halts the rollout unless that has a newer target. During a rollback it ends that.
	// Reason should name the pod or the chart, and is truncated to MaxReasonLength.
	FailApplication struct {
		Desired DesiredApplication
		Reason  condition.Condition
		Undo    bool // Strategy.UndoOnFailure
	}
	// RecoverApplication records that the good application works again after a failed rollback.
	RecoverApplication struct{ Desired DesiredApplication }
	// RepeatTrial ends the halt, and puts the failed pair on trial again. It requires [State.AwaitsLateStart].
	RepeatTrial struct{}
	// RecordBaseline records the [Baseline] of a trial.
	RecordBaseline struct {
		Desired           DesiredApplication
		Broken, Answering []uint32
	}
)

func (d BeginTrial) apply(s *State) {
	a := s.Application
	isNewBundle := d.Application.Digest != a.Good.Digest
	if a.IsRepair { // it has applied nothing but Good
		a.Mode = ModeInstalled
	}
	s.Application = ApplicationState{
		Mode: ModeTrial, Attempt: a.Attempt + 1, Good: a.Good, Previous: a.Previous, Trial: d.Application,
		GoodAttempt: a.GoodAttempt, PreviousAttempt: a.PreviousAttempt, Retained: a.Retained,
		Irreversible: a.Irreversible || (isNewBundle && d.Application.NoRollback),
		RolledBack:   !isNewBundle && (a.RolledBack || a.Mode != ModeInstalled),
		IsRepeated:   a.Trial.Pair() == d.Application.Pair(),
	}
	switch {
	case a.Mode == ModeInstalled && isNewBundle && s.ChangesOS: // the baseline must not include what its OS has broken
		s.Application.Baseline = a.Baseline
		s.Application.Baseline.IsRecorded = true
	case a.Mode != ModeInstalled: // nor what an unfinished attempt has broken
		s.Application.Baseline = a.Baseline
		s.Application.Baseline.IsRecorded = a.Baseline.IsRecorded || a.Good.IsZero()
	}
}

func (d PassApplication) apply(s *State) {
	a := &s.Application
	switch {
	case d.Desired.Attempt != a.Attempt:
	case a.Mode == ModeRollback:
		a.Mode = ModeInstalled
		a.IsRepair = false
	case a.Mode == ModeTrial:
		next := ApplicationState{
			Mode: ModeInstalled, Attempt: a.Attempt, Good: a.Trial, GoodAttempt: a.Attempt,
			Retained: d.Retained[:min(len(d.Retained), maxRetained)], RolledBack: a.RolledBack,
		}
		switch {
		case a.Irreversible:
		case a.Trial.Digest == a.Good.Digest:
			next.Previous, next.PreviousAttempt = a.Previous, a.PreviousAttempt
		default:
			next.Previous, next.PreviousAttempt = a.Good, a.GoodAttempt
		}
		*a = next
	}
}

func (d FailApplication) apply(s *State) {
	a, reason := &s.Application, bounded(d.Reason, MaxReasonLength)
	switch {
	case d.Desired.Attempt != a.Attempt:
	case a.Mode == ModeRollback:
		a.Mode, a.RollbackProblem = ModeInstalled, reason
	case a.Mode == ModeTrial:
		a.Mode, a.Failed, a.Reason, a.Trial = ModeFailed, a.Trial, reason, Application{}
		if a.canRollBack() {
			a.beginRollback()
		}
		if s.wantsFailedPair() {
			failed := condition.ApplicationRejected.New("version", a.Failed.Version)
			Halt{Reason: append(failed.List(), reason.List()...)}.apply(s)
			leavesBundle := a.Mode == ModeRollback && a.Failed.Digest != a.Good.Digest
			s.Undo = s.Undo || (d.Undo && leavesBundle)
		}
	}
}

func (d RecoverApplication) apply(s *State) {
	if a := &s.Application; a.Mode == ModeInstalled && a.Attempt == d.Desired.Attempt {
		a.RollbackProblem = condition.Condition{}
		a.IsRepair = false
	}
}

func (RepeatTrial) apply(s *State) {
	if !s.AwaitsLateStart() {
		return
	}
	s.clearHalt()
	BeginTrial{s.Application.Failed}.apply(s)
	s.Application.IsRepeated = true
}

func (d RecordBaseline) apply(s *State) {
	if a := &s.Application; a.Attempt == d.Desired.Attempt {
		a.Baseline = Baseline{IsRecorded: true, Broken: d.Broken, Answering: d.Answering}
	}
}

// canRollBack reports whether the good application may replace one that has not passed its trial.
func (a *ApplicationState) canRollBack() bool { return !a.Good.IsZero() && !a.Irreversible }

func (a *ApplicationState) beginRollback() {
	a.Mode, a.Attempt, a.Trial, a.RolledBack = ModeRollback, a.Attempt+1, Application{}, true
	a.RollbackProblem = condition.Condition{}
	a.IsRepair = false
}

// undo rolls back the application that a bundle brought, if that is possible.
func (a *ApplicationState) undo(bundle string) {
	runsGood := a.Mode == ModeInstalled || a.IsRepair
	switch {
	case a.Mode == ModeTrial && a.Trial.Bundle == bundle && a.canRollBack():
		a.beginRollback()
	case runsGood && a.Good.Bundle == bundle && !a.Previous.IsZero():
		a.Good, a.Previous = a.Previous, Application{}
		a.GoodAttempt, a.PreviousAttempt = a.PreviousAttempt, 0
		a.beginRollback()
	}
}

// Describe implements [Decision].
func (d BeginTrial) Describe(func(string) string) string {
	return "installing application " + d.Application.Version
}

// Describe implements [Decision].
func (d PassApplication) Describe(func(string) string) string {
	if d.Desired.Mode == ModeRollback {
		return "rolled back to application " + d.Desired.Version
	}
	return "application " + d.Desired.Version + " passed its health check"
}

// Describe implements [Decision].
func (d FailApplication) Describe(name func(string) string) string {
	what := "application " + d.Desired.Version + " failed its health check: "
	if d.Desired.Mode == ModeRollback {
		what = "the rollback to application " + d.Desired.Version + " failed: "
	}
	return what + d.Reason.Report(name).Text()
}

// Describe implements [Decision].
func (d RecoverApplication) Describe(func(string) string) string {
	return "application " + d.Desired.Version + " is healthy again"
}

// Describe implements [Decision].
func (RepeatTrial) Describe(func(string) string) string {
	return "the application has started after its deadline, and is assessed again"
}

// Describe implements [Decision].
func (d RecordBaseline) Describe(func(string) string) string {
	if len(d.Broken) == 0 {
		return "the application was healthy before the change"
	}
	return fmt.Sprintf("%d of the application's objects did not work before the change", len(d.Broken))
}
