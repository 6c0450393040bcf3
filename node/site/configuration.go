package site

import (
	"github.com/muster-edge/muster/roles/rollout"
)

// IsConfigurationApplied reports whether every live member has applied the site's target
// revision, there is at least one, and the cluster's workloads have accepted it.
func (s *Snapshot) IsConfigurationApplied() bool {
	wanted := s.Configuration.TargetRevision()
	subject, state := rollout.Configuration(wanted.ID()), s.RolloutState
	if wanted.Number == 0 || state.Trial.Subject == subject || state.Regression.Subject == subject {
		return false
	}
	taken := false
	failed := state.Failure(subject).Node != ""
	for _, m := range s.State.Members {
		f, alive := s.LiveFacts(m.ID)
		if m.Removed || !alive {
			continue
		}
		if f.Configuration.Rejected == wanted.ID() && !failed {
			continue // it reports its own rejection, which does not block the site
		}
		if f.Configuration.ID != wanted.ID() || f.Configuration.Pending != "" {
			return false
		}
		taken = true
	}
	return taken
}

// IsConfigurationPending reports whether live members have yet to apply the target revision, or have rejected it.
func (s *Snapshot) IsConfigurationPending() bool {
	return s.Configuration.LastGood != s.Configuration.Target && !s.IsConfigurationApplied()
}
