package rollout

import (
	"fmt"
	"slices"
	"time"
)

// BundleFeatureLevel is the feature level that introduced bundles. Earlier versions ignore a bundle's application, and
// cannot update a State that holds one, because they limit the size of unknown fields.
//
// Bundles wait until every node runs this level, but not for the nodes' other slots. Otherwise the bundle that brings
// the new version could not install its application. Instead, [Undo] skips a node whose other slot is older.
const BundleFeatureLevel = 2

// outdatedMachine returns a member that does not support bundles, or nil.
func (s *Input) outdatedMachine() *Machine {
	for _, m := range s.Machines {
		if m.PredatesBundles {
			return m
		}
	}
	return nil
}

// ForSite reduces a bundle to its OS while a node does not support bundles. The application follows after the upgrade,
// see [Input.NeedsExamination]. It returns an error if the bundle has no OS.
func (d Start) ForSite(s Input) (Start, error) {
	outdated := s.outdatedMachine()
	switch {
	case outdated == nil || d.Target.Application.IsZero():
		return d, nil
	case !d.Target.HasOS():
		return d, fmt.Errorf("%s runs a version of Muster that does not support bundles; upgrade it first", outdated.Name)
	}
	d.Target.Application, d.OmitsApplication = Application{}, true
	return d, nil
}

// NeedsExamination reports whether the coordinator should resolve the target's source again, and commit
// [CompleteTarget]. That is so once a target that may have lost its application to an older version is rolled out.
func (s Input) NeedsExamination() bool {
	target := s.State.Target
	if target.Source == "" || s.State.Examined == target.Digest || s.State.Undo {
		return false
	}
	return s.outdatedMachine() == nil && Status(s).Phase == PhaseDone
}

// CompleteTarget records what the source of the target with this Digest contains.
type CompleteTarget struct {
	Digest string
	Found  Image
}

func (d CompleteTarget) apply(s *State) {
	if s.Target.Digest != d.Digest {
		return
	}
	if !d.Found.Application.IsZero() {
		s.Target.Image, s.ChangesOS = d.Found, true
	}
	s.Examined = s.Target.Digest
}

// Describe implements [Decision].
func (d CompleteTarget) Describe(func(string) string) string {
	if d.Found.Application.IsZero() {
		return "the target has no application"
	}
	return "the rollout continues with application " + d.Found.Application.Version
}

// WasChosenByUser reports whether any recent target came from a user, as opposed to the nodes' configuration.
func (s State) WasChosenByUser() bool {
	return slices.ContainsFunc(s.History, func(e HistoryEntry) bool {
		return e.Origin != s.Followed.Tag && e.Origin != OriginCloudConfig
	})
}

// IsInitialBundleDue reports whether the site should start the bundle that its cloud-config names. It does so once, and
// only if it has no application and no user has set a target.
func (s Input) IsInitialBundleDue() bool {
	_, hasStarted := s.State.OriginRevisions[OriginCloudConfig]
	hasApplication := len(s.State.KeptApplications()) > 0
	if hasStarted || hasApplication || s.State.WasChosenByUser() {
		return false
	}
	return Status(s).Phase == PhaseDone
}

// StartInitialBundle returns the Start for the cloud-config's bundle. If a followed tag has already chosen the OS, the
// bundle's OS is left out, because it is probably older.
func (s State) StartInitialBundle(bundle Image, at time.Time) Start {
	if len(s.History) > 0 {
		bundle.Platforms, bundle.OSVersion, bundle.K3sMinor = nil, "", 0
	}
	return s.StartFromOrigin(OriginCloudConfig, bundle, at)
}

// isStartingInitialBundle reports whether the cloud-config's bundle is on its way to its trial.
func (s *Input) isStartingInitialBundle() bool {
	return s.State.isFrom(OriginCloudConfig) && s.needsTrial() && !s.State.IsHalted()
}

// isFrom reports whether the current target has this origin.
func (s State) isFrom(origin string) bool {
	return len(s.History) > 0 && s.History[len(s.History)-1].Origin == origin
}
