package rollout

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/skew"
)

// ReleaseState is how far a site is with the release that its configuration names.
type ReleaseState string

// The states of a release.
const (
	ReleaseProgressing ReleaseState = "progressing"
	ReleaseDeferred    ReleaseState = "deferred" // until the maintenance window opens, or the pause ends
	ReleaseHalted      ReleaseState = "halted"
	ReleaseDone        ReleaseState = "done"
)

// releaseRevision identifies the configuration's release in [State.OriginRevisions], whose size is limited.
func (s Input) releaseRevision() string {
	return fmt.Sprintf("%.16x", sha256.Sum256(fmt.Append(nil, s.ReleaseSerial, " ", s.Release)))
}

// IsReleaseDue reports whether the configuration's release has changed since the target was set. Each reference starts
// once, so a tag that moves changes nothing.
func (s Input) IsReleaseDue() bool {
	wasEverSet := s.Release != "" || s.ReleaseSerial > 0
	return wasEverSet && s.State.OriginRevisions[OriginCloudConfig] != s.releaseRevision()
}

// hasNoRelease reports whether the configuration neither names a release nor delegates it.
func (s Input) hasNoRelease() bool { return s.Release == "" && s.Follow == "" }

// ImageDrift names the nodes that do not run the most common version, if the site has no release that would upgrade
// them. It compares versions, because the digests of one version differ between platforms.
func (s Input) ImageDrift() condition.List {
	counts := map[string]int{}
	common := ""
	for _, m := range s.Machines {
		if version := m.Running.Version; version != "" {
			counts[version]++
			if counts[version] > counts[common] {
				common = version
			}
		}
	}
	if len(counts) < 2 || !s.hasNoRelease() || Status(s).Phase != PhaseDone {
		return nil
	}
	var others []string
	for _, m := range s.Machines {
		if version := m.Running.Version; version != "" && version != common {
			others = append(others, m.ID)
		}
	}
	return condition.ImagesDiffer.New("nodes", others, "version", common).List()
}

// StartRelease returns the Start for the configuration's release, which has resolved to image.
func (s Input) StartRelease(image Image) Start {
	return s.start(OriginCloudConfig, s.releaseRevision(), image)
}

func (s Input) start(origin, revision string, image Image) Start {
	return Start{Target: image, Origin: origin, Revision: revision, At: s.Now.UTC().Truncate(time.Second)}
}

// KeepTarget returns the decision that the current target, or its withdrawal, is what the configuration names.
func (s Input) KeepTarget() Decision {
	return ObserveOrigin{Origin: OriginCloudConfig, Revision: s.releaseRevision()}
}

// IsTargetDone reports whether the site has accepted its target, or has withdrawn it.
func (s Input) IsTargetDone() bool {
	isAccepted := s.State.bringsApplication() && s.State.Application.Good.Digest == s.State.Target.Application.Digest
	return isAccepted || s.State.Withdrawn || s.unpausedStatus().Phase == PhaseDone
}

func (s Input) unpausedStatus() Report {
	s.State.Urgent = true
	return Status(s)
}

// namesGoodApplication reports whether the configuration's values are meant for the bundle that last passed its trial.
func (s Input) namesGoodApplication() bool {
	good := s.State.Application.Good
	namesAnother := s.State.bringsApplication() && s.State.Target.Application.Digest != good.Digest
	return !good.IsZero() && !s.IsReleaseDue() && !namesAnother
}

// HasOnlyNewValues reports whether the site has accepted the configuration's bundle, but not its values.
func (s Input) HasOnlyNewValues() bool {
	return s.namesGoodApplication() && s.State.bringsApplication() && s.Values != s.State.Application.Good.Values
}

// ValuesFor returns the ID of the values for an image that replaces the configuration's release. An application that the
// site has run gets its own, not those that were written for another version.
func (s Input) ValuesFor(release Image) string {
	a := s.State.Application
	isUndoing := s.State.Undo && !s.State.Withdrawn
	switch digest := cmp.Or(release.Application.Digest, a.Good.Digest); {
	case digest == "":
	case digest == a.Good.Digest && (isUndoing || !s.namesGoodApplication()):
		return a.Good.Values
	case digest == a.Previous.Digest && digest != s.State.Target.Application.Digest:
		return a.Previous.Values
	}
	return s.Values
}

// RemainingRelease returns what the site runs if its release is given up and [Input.IsTargetDone], and the ID of the values
// for that. The image is zero if it is the one that the site was installed with.
func (s Input) RemainingRelease() (release Image, values string) {
	application := s.State.Application.current()
	if !s.State.Withdrawn {
		application = s.State.Application.Good
	}
	values = s.Values
	if mayBeForRelease := s.IsReleaseDue() || !s.State.Target.Application.IsZero(); mayBeForRelease && !application.IsZero() {
		values = application.Values
	}
	if !s.State.Withdrawn {
		return s.State.Target, values
	}
	for _, e := range slices.Backward(s.State.History) {
		isBundle := e.ApplicationDigest != ""
		hasApplication := !isBundle || s.WithoutKubernetes || e.ApplicationDigest == application.Digest
		isOnlyApplication := isBundle && len(e.Platforms) == 0
		hasOS := isOnlyApplication || slices.ContainsFunc(s.masters(), func(m *Machine) bool {
			image, _ := s.desiredImage(m)
			return e.Matches(image.Digest)
		})
		if isOther := e.Digest != "" && e.Digest != s.State.Target.Digest; isOther && hasApplication && hasOS {
			return e.Image, values
		}
	}
	if application.Bundle == s.State.Target.Digest {
		return Image{}, values
	}
	return Image{Digest: application.Bundle, Version: application.Version, Source: application.Source}, values
}

// planRemainingRelease starts the release that an undo has left, if a node has never had it. An undo only takes nodes off the
// target, so a new machine would otherwise keep its first image.
func (p *planner) planRemainingRelease() {
	hasRemainingRelease := p.State.Withdrawn && p.Release != "" && !p.IsReleaseDue()
	if !hasRemainingRelease || Status(p.Input).Phase != PhaseDone {
		return
	}
	release, _ := p.RemainingRelease()
	runsRelease := func(m *Machine) bool { return release.Matches(m.Running.Digest) }
	lacksRelease := func(m *Machine) bool {
		_, isSupported := release.ForPlatform(m.Platform)
		canRunRelease := m.Running.Digest != "" && isSupported
		canUpgrade := canRunRelease && m.Alive && !p.IsHeld(m.ID)
		return canUpgrade && !runsRelease(m) && !p.runsTarget(m)
	}
	if slices.ContainsFunc(p.masters(), runsRelease) && slices.ContainsFunc(p.Machines, lacksRelease) {
		p.decide(RestartRelease{})
	}
}

// RestartRelease makes the configuration's release due again; see [Input.IsReleaseDue]. The planner issues it.
type RestartRelease struct{}

func (RestartRelease) apply(s *State) { delete(s.OriginRevisions, OriginCloudConfig) }

// Describe implements [Decision].
func (RestartRelease) Describe(func(string) string) string {
	return "a node lacks the release to which the site has returned, so that release starts again"
}

// ReleaseStatus returns the state of the configuration's release, and the conditions that explain it.
func (s Input) ReleaseStatus() (ReleaseState, condition.List) {
	switch {
	case s.IsReleaseDue() && !s.ReleaseFailure.IsZero():
		return ReleaseHalted, s.ReleaseFailure.List()
	case s.IsReleaseDue():
		return ReleaseProgressing, nil
	}
	report := s.unpausedStatus()
	mode := s.State.Application.Mode
	isAssessing := mode == ModeTrial || mode == ModeRollback
	isInProgress := len(s.State.Leases) > 0 || isAssessing
	if report.Phase == PhaseHalted {
		return ReleaseHalted, report.Conditions
	}
	wait := s.trialDeferral()
	if s.isOSPending() {
		wait = s.upgradeDeferral()
	}
	switch {
	case report.Phase == PhaseDone:
		return ReleaseDone, nil
	case isInProgress, s.State.IsHalted():
	case !wait.IsZero() && (s.isOSPending() || s.needsTrial()):
		return ReleaseDeferred, wait.List()
	}
	for _, at := range report.Machines {
		if at.Conditions.Has(condition.WaitingForGate) || at.Conditions.Has(condition.RestartHookFailed) {
			return ReleaseProgressing, at.Conditions
		}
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

// WasChosenByUser reports whether a recent target came from the Site resource, which the nodes' files do not have.
func (s State) WasChosenByUser() bool {
	return slices.ContainsFunc(s.History, func(e HistoryEntry) bool { return e.Origin == OriginSiteResource })
}

// IsInitialBundleDue reports whether the site should start the bundle of its installation media. It does so once, and
// only if it has no application, and nothing but a followed tag has chosen a release.
func (s Input) IsInitialBundleDue() bool {
	_, hasStarted := s.State.OriginRevisions[OriginMedia]
	hasHadRelease := s.Release != "" || s.ReleaseSerial > 0 || s.State.WasChosenByUser()
	if hasStarted || hasHadRelease || len(s.State.KeptApplications()) > 0 {
		return false
	}
	return Status(s).Phase == PhaseDone
}

// StartInitialBundle returns the Start for the installation media's bundle. If a followed tag has already chosen the OS,
// the bundle's OS is left out, because it is probably older.
func (s Input) StartInitialBundle(bundle Image) Start {
	if len(s.State.History) > 0 {
		bundle.Platforms = nil
		bundle.OSVersion = ""
		bundle.K3s = skew.Version{}
		bundle.Notes = nil
	}
	return s.start(OriginMedia, bundle.Digest, bundle)
}

// isStartingBundle reports whether the installation media's bundle is on its way to its trial.
func (s *Input) isStartingBundle() bool {
	return s.State.isFrom(OriginMedia) && s.needsTrial() && !s.State.IsHalted()
}

// isFrom reports whether the current target has this origin.
func (s State) isFrom(origin string) bool {
	return len(s.History) > 0 && s.History[len(s.History)-1].Origin == origin
}
