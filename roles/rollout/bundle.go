package rollout

import (
	"slices"
	"time"
)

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
