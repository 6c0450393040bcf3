package site

import (
	"github.com/muster-edge/muster/roles/rollout"
)

// IsConfigurationApplied reports whether every live member that follows the site's configuration has applied its target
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
		if m.Removed || !alive || f.Configuration.Local {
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
	return s.Configuration.LastGood != s.Configuration.Target && !s.IsConfigurationApplied() && !s.IsConfigurationOverridden()
}

// IsConfigurationOverridden reports whether every live member has a configuration of its own, and there is at least one.
func (s *Snapshot) IsConfigurationOverridden() (overridden bool) {
	for _, m := range s.State.ActiveMembers() {
		if f, alive := s.LiveFacts(m.ID); alive && !f.Configuration.Local {
			return false
		} else if alive {
			overridden = true
		}
	}
	return overridden
}
