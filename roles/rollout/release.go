package rollout

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// ReleaseState is how far a site is with the release that its configuration names.
type ReleaseState string

// The states of a release.
const (
	ReleaseProgressing ReleaseState = "progressing"
	ReleaseDeferred    ReleaseState = "deferred" // until the maintenance window opens, or the pause ends
	ReleaseHalted      ReleaseState = "halted"
	ReleaseOverridden  ReleaseState = "overridden" // by a user's rollout command, until the configuration names another
	ReleaseDone        ReleaseState = "done"
)

// releaseRevision identifies the configuration's release in [State.OriginRevisions], whose size is limited.
func (s Input) releaseRevision() string {
	return fmt.Sprintf("%.16x", sha256.Sum256(fmt.Append(nil, s.ReleaseSerial, " ", s.Release)))
}

// IsReleaseDue reports whether the configuration names a release that the site has not started. Each reference starts
// once, so a tag that moves changes nothing, and a user's rollout holds until the reference changes.
func (s Input) IsReleaseDue() bool {
	return s.Release != "" && s.State.OriginRevisions[OriginCloudConfig] != s.releaseRevision()
}

// StartRelease returns the Start for the configuration's release, which has resolved to image.
func (s Input) StartRelease(image Image) Start {
	start := s.State.StartFromOrigin(OriginCloudConfig, image, s.Now.UTC().Truncate(time.Second))
	start.Revision = s.releaseRevision()
	return start
}

// SkipRelease returns the decision that keeps a due release from replacing a user's target later.
func (s Input) SkipRelease() Decision {
	return ObserveOrigin{Origin: OriginCloudConfig, Revision: s.releaseRevision()}
}

// ReleaseStatus returns the state of the configuration's release, which must be set, and the conditions that explain it.
func (s Input) ReleaseStatus() (ReleaseState, condition.List) {
	switch {
	case s.IsReleaseDue() && !s.ReleaseFailure.IsZero():
		return ReleaseHalted, s.ReleaseFailure.List()
	case s.IsReleaseDue():
		return ReleaseProgressing, nil
	case !s.State.isFrom(OriginCloudConfig), s.State.Undo && !s.State.IsHalted():
		return ReleaseOverridden, nil
	}
	unpaused := s
	unpaused.State = s.State.clone()
	delete(unpaused.State.Holds, "")
	report := Status(unpaused)
	mode := s.State.Application.Mode
	isAssessing := mode == ModeTrial || mode == ModeRollback || s.AwaitsAddons()
	isMoving := len(s.State.Leases) > 0 || isAssessing
	if report.Phase == PhaseHalted {
		return ReleaseHalted, report.Conditions
	}
	for _, m := range report.Machines {
		isUnusable := m.Conditions.Has(condition.TargetQuarantined) || m.Conditions.Has(condition.TargetDowngradesK3s)
		if isUnusable && report.Phase == PhaseDone {
			return ReleaseHalted, m.Conditions
		}
	}
	_, paused := s.activeHold("")
	switch wait := s.targetWindowBlocker(); {
	case report.Phase == PhaseDone:
		return ReleaseDone, nil
	case isMoving, s.State.IsHalted():
	case paused:
		return ReleaseDeferred, s.Deferral().List()
	case !wait.IsZero() && (s.isOSPending() || !s.isFirstApplication()):
		return ReleaseDeferred, wait.List()
	}
	return ReleaseProgressing, report.Conditions
}

// isOSPending reports whether a machine has yet to boot the target's OS image.
func (s *Input) isOSPending() bool {
	return slices.ContainsFunc(s.Machines, func(m *Machine) bool {
		step, _ := s.step(m)
		return step == Staging || step == Waiting
	})
}

// K3sDowngrade returns a condition if a master runs a newer minor version of K3s than image has. If image does not state
// its version, that of an earlier target or of a machine's other slot with the same digest counts.
func (s Input) K3sDowngrade(image Image) condition.Condition {
	minor := max(image.K3sMinor, s.State.findImage(image.Digest).K3sMinor)
	for _, m := range s.masters() {
		if m.Previous.Digest != "" && image.Matches(m.Previous.Digest) {
			minor = max(minor, m.Previous.K3sMinor)
		}
	}
	for _, m := range s.masters() {
		if hasSlots := m.Running.Digest != ""; hasSlots && minor > 0 && minor < m.Running.K3sMinor {
			return condition.TargetDowngradesK3s.New("current", m.Running.K3sMinor, "minor", minor)
		}
	}
	return condition.Condition{}
}

// WasChosenByUser reports whether any recent target came from a user, as opposed to the nodes' configuration.
func (s State) WasChosenByUser() bool {
	return slices.ContainsFunc(s.History, func(e HistoryEntry) bool {
		return e.Origin != s.Followed.Tag && e.Origin != OriginCloudConfig
	})
}

// IsInitialBundleDue reports whether the site should start the bundle of its installation media. It does so once, and
// only if it has no release and no application, and no user has set a target.
func (s Input) IsInitialBundleDue() bool {
	_, hasStarted := s.State.OriginRevisions[OriginCloudConfig]
	hasOther := s.Release != "" || len(s.State.KeptApplications()) > 0
	if hasStarted || hasOther || s.State.WasChosenByUser() {
		return false
	}
	return Status(s).Phase == PhaseDone
}

// StartInitialBundle returns the Start for the installation media's bundle. If a followed tag has already chosen the OS,
// the bundle's OS is left out, because it is probably older.
func (s State) StartInitialBundle(bundle Image, at time.Time) Start {
	if len(s.History) > 0 {
		bundle.Platforms, bundle.OSVersion, bundle.K3sMinor = nil, "", 0
	}
	return s.StartFromOrigin(OriginCloudConfig, bundle, at)
}

// isStartingBundle reports whether a release or the installation media's bundle is on its way to its trial.
func (s *Input) isStartingBundle() bool {
	return s.State.isFrom(OriginCloudConfig) && s.needsTrial() && !s.State.IsHalted()
}

// isFrom reports whether the current target has this origin.
func (s State) isFrom(origin string) bool {
	return len(s.History) > 0 && s.History[len(s.History)-1].Origin == origin
}
