package rollout

import (
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// workerRequestTimeout limits how long a master waits for workers to try a new configuration first. All nodes learn of
// a configuration at about the same time, and an unresponsive worker must not block the masters.
const workerRequestTimeout = 5 * time.Second

// ConfigurationStatus is what a node reports about its progress with the site's configuration. It is a part
// of the node's facts.
type ConfigurationStatus struct {
	// ID identifies the node's configuration (trial.Version). It is empty until a user applies one.
	ID string `json:"id,omitempty"`
	// Pending is the configuration on trial. Rejected is the last one that the node refused or rolled back from, and
	// RejectReason is the cause.
	Pending      string              `json:"pending,omitempty"`
	Rejected     string              `json:"rejected,omitempty"`
	RejectReason condition.Condition `json:"reject_reason,omitzero"`
	// Unapplied explains which part of the node's configuration is not in effect, if any.
	Unapplied condition.Condition `json:"unapplied,omitzero"`
	// Dropped names the keys of the node's own file that its current revision has replaced, if any.
	Dropped condition.Condition `json:"dropped,omitzero"`
	// RestartScope is what must restart for the target configuration (config.Restart).
	RestartScope string `json:"restart_scope,omitempty"`
	// NeedsRepair means that the node has not been ready for minutes, so a restart of K3s waits for no window.
	NeedsRepair bool `json:"needs_repair,omitempty"`
}

// requestsSiteConfiguration reports whether a node requests a restart for the site's configuration, not for an
// earlier revision.
func (s *Input) requestsSiteConfiguration(m *Machine) bool {
	return m.Request.Subject == Configuration(s.Configuration)
}

// hasYetToTry reports whether a node is expected to try the site's configuration and has no result yet. A node that
// needs no restart for it applies it without a lease, so only its status shows the result.
func (s *Input) hasYetToTry(m *Machine) bool {
	status := m.Configuration
	if !m.Alive {
		return false
	}
	hasResult := status.ID == s.Configuration || status.Rejected == s.Configuration
	return !hasResult || status.Pending == s.Configuration
}

// pendingCanary returns the node that the user chose to try the site's configuration first, if m has to wait for it.
func (s *Input) pendingCanary(m *Machine) *Machine {
	canary := s.machine(s.ConfigurationCanary)
	if canary == nil || canary == m {
		return nil
	}
	if s.requestsSiteConfiguration(m) && s.hasYetToTry(canary) {
		return canary
	}
	return nil
}

// yieldsToWorkers reports whether a master must delay its restart for the site's configuration, because a worker has
// not responded to that configuration yet. Workers try it first, because their failure does less harm.
func (s *Input) yieldsToWorkers(m *Machine) bool {
	yields := m.Master && m.ID != s.ConfigurationCanary && s.requestsSiteConfiguration(m)
	if !yields || s.requestAge(m) >= workerRequestTimeout {
		return false
	}
	return slices.ContainsFunc(s.Machines, func(o *Machine) bool {
		return !o.Master && s.hasYetToTry(o) && !s.requestsSiteConfiguration(o)
	})
}

// isConfigurationHalted reports whether a node has rejected the site's configuration, and no other will try it.
func (s *Input) isConfigurationHalted() bool {
	isRejected := slices.ContainsFunc(s.Machines, func(m *Machine) bool { return m.Configuration.Rejected == s.Configuration })
	hasFailed := s.State.Failure(Configuration(s.Configuration)).Node != ""
	return hasFailed || (isRejected && !slices.ContainsFunc(s.Machines, s.hasYetToTry))
}
