package rollout

import (
	"slices"
	"time"
)

// workerRequestTimeout limits how long a master's request for a configuration waits for the requests of workers. All
// nodes learn of a configuration at about the same time, and a worker that stays silent must not block the masters.
const workerRequestTimeout = 5 * time.Second

// ConfigurationStatus is what a node reports about its configuration. The strings are configuration IDs.
type ConfigurationStatus struct {
	Current string
	// OnTrial is the configuration that the node has applied and still assesses.
	OnTrial string
	// Rejected is the last configuration that the node refused or rolled back from.
	Rejected string
	// Local means that the node keeps a configuration of its own, and does not follow the site.
	Local bool
}

// requestsSiteConfiguration reports whether a node requests a restart for the site's configuration, not for a local
// one.
func (s *Input) requestsSiteConfiguration(m *Machine) bool {
	return m.Request.Subject == Configuration(s.Configuration)
}

// hasYetToTry reports whether a node is expected to try the site's configuration and has no result yet. A node that
// needs no restart for it applies it without a lease, so only its status shows the result.
func (s *Input) hasYetToTry(m *Machine) bool {
	status := m.Configuration
	if !m.Alive || status.Local {
		return false
	}
	hasResult := status.Current == s.Configuration || status.Rejected == s.Configuration
	return !hasResult || status.OnTrial == s.Configuration
}

// awaitedCanary returns the node that the user chose to try the site's configuration first, if m has to wait for it.
func (s *Input) awaitedCanary(m *Machine) *Machine {
	canary := s.machine(s.ConfigurationCanary)
	if canary == nil || canary == m {
		return nil
	}
	if s.requestsSiteConfiguration(m) && s.hasYetToTry(canary) {
		return canary
	}
	return nil
}

// yieldsToWorkers reports whether a master's request for the site's configuration waits for a worker that has not
// responded to the configuration yet. The site can spare a worker more easily, so a worker should be the first to try.
func (s *Input) yieldsToWorkers(m *Machine) bool {
	yields := m.Master && m.ID != s.ConfigurationCanary && s.requestsSiteConfiguration(m)
	if !yields || s.requestAge(m) >= workerRequestTimeout {
		return false
	}
	return slices.ContainsFunc(s.Machines, func(o *Machine) bool {
		return !o.Master && s.hasYetToTry(o) && !s.requestsSiteConfiguration(o)
	})
}
