package rollout

import (
	"maps"
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// RestartRequest is a restart that a node requests outside of a rollout: a user requested a reboot, there is a new
// configuration, or K3s on a master has new settings, a token or certificates that it reads only at startup. One node
// at a time holds a lease for a request, and no upgrade begins meanwhile.
type RestartRequest struct {
	Subject
	// Force tries the image or configuration even if another node rolled back from it.
	Force bool `json:"force,omitempty"`
	// Now reboots even outside the maintenance window, and while the site is paused.
	Now bool `json:"now,omitempty"`
}

// Validated returns the request as the coordinator may copy it into a lease, or the zero value if nodes may not
// request its kind.
func (r RestartRequest) Validated() RestartRequest {
	switch r.Kind {
	case KindReboot, KindConfiguration:
		r.ID = Truncate(r.ID, MaxDigestLength)
		return r
	case KindK3sRestart, KindReassignment:
		return RestartRequest{Subject: Subject{Kind: r.Kind}}
	}
	return RestartRequest{}
}

// IsAboutRequest reports whether a decision concerns a requested restart, as opposed to the rollout.
func (s State) IsAboutRequest(d Decision) bool {
	switch d := d.(type) {
	case GrantLease:
		return d.Subject.isRequested()
	case ReleaseLease:
		return s.Leases[d.ID].isRequested()
	case RecordFailure, ClearFailure:
		return true
	case ConfirmLease:
		return s.Leases[d.ID].isRequested()
	}
	return false
}

// requestedLease returns the lease for a requested restart and its holder, if there is one.
func (s *Input) requestedLease() (id string, lease Lease, has bool) {
	for _, id := range slices.Sorted(maps.Keys(s.State.Leases)) {
		if lease := s.State.Leases[id]; lease.isRequested() {
			return id, lease, true
		}
	}
	return "", Lease{}, false
}

// waitingForHolder returns the condition to report while another node holds the lease for a requested restart.
func (s *Input) waitingForHolder(id string, lease Lease) condition.Condition {
	holder := s.machine(id)
	online := holder != nil && holder.Alive
	switch {
	case lease.Kind == KindK3sRestart && lease.Started:
		return condition.WaitingForK3sRecovery.New("node", id)
	case lease.Kind == KindK3sRestart:
		return condition.TypeRestartPending.Pending("Waiting for K3s on {@node} to restart.", "node", id)
	case lease.Started && !online:
		return condition.WaitingForOfflineNode.New("node", id)
	case lease.Kind == KindReassignment:
		return condition.TypeRestartPending.Pending("Waiting for {@node} to change its name or role.", "node", id)
	case lease.Kind == KindConfiguration:
		return condition.WaitingForConfigTrial.New("node", id)
	case lease.Started && holder.Request.IsZero(): // a request lasts until the reboot
		return condition.WaitingForUnhealthyNode.New("node", id)
	}
	return condition.WaitingForReboot.New("node", id)
}

// superviseRequest releases a started lease once its holder is healthy again, and records what the restart has shown.
func (p *planner) superviseRequest(m *Machine, lease Lease) {
	hasRestarted := m.CompletedFence == lease.Fence
	switch tried := lease.Subject.ID; {
	case !hasRestarted && !p.canAbandonLease(m, lease):
		return
	case tried != "" && (m.current(lease.Kind) != tried || !hasRestarted):
		p.recordFailure(m, Failure{lease.Subject, m.ID})
	case lease.Subject == p.State.Trial.Subject && p.holdsLeases():
		return
	case tried != "" && m.Master:
		// The master succeeded, so the image or configuration was not at fault. A worker's word does not suffice.
		if f := p.State.Failure(lease.Subject); f.Node != "" {
			p.decide(ClearFailure{f})
		}
	}
	p.decide(ReleaseLease{m.ID})
}

// recordFailure keeps other nodes from trying an image or configuration that failed. It never replaces another node's
// failure.
func (p *planner) recordFailure(m *Machine, f Failure) {
	if f.Kind == KindConfiguration && f.Subject.ID != p.Configuration {
		return // no other node is about to try it
	}
	if f.Kind != KindConfiguration && !m.canAddEntry(len(p.State.Failures), maxFailures) {
		return
	}
	if p.State.Failure(f.Subject).Node == "" && !p.hasRecovered(f) {
		p.decide(RecordFailure{f})
	}
}

// clearRecoveredFailures deletes the failures of nodes that were only slow.
func (p *planner) clearRecoveredFailures() {
	for _, f := range p.State.Failures {
		if p.hasRecovered(f) {
			p.decide(ClearFailure{f})
		}
	}
}

// hasRecovered reports whether the node of a failure is healthy on that image or configuration.
func (s *Input) hasRecovered(f Failure) bool {
	m := s.machine(f.Node)
	return m != nil && m.isHealthy() && m.current(f.Kind) == f.Subject.ID
}

// current returns the ID of the machine's current configuration or image, depending on kind.
func (m *Machine) current(kind Kind) string {
	if kind == KindConfiguration {
		return m.Configuration.ID
	}
	return m.Running.Digest
}

// canAbandonLease reports whether the site stops waiting for a lease holder that has not returned. After a reboot the
// site usually keeps waiting, because the next node might not return either. But a failed K3s restart or configuration
// change must not block the fix or the master's replacement, and a worker must not keep a master from loading new
// certificates and tokens. This never takes two masters down: no master gets a lease while another one is unhealthy.
func (p *planner) canAbandonLease(m *Machine, lease Lease) bool {
	if p.timeInStep(m) < requestedRestartTimeout {
		return false
	}
	if lease.Kind == KindK3sRestart || lease.Kind == KindConfiguration || lease.Kind == KindReassignment {
		return true
	}
	return !m.Master && slices.ContainsFunc(p.masters(), func(o *Machine) bool {
		return o.Request.Kind == KindK3sRestart && o.isRequesting() && p.requestOf(o).blocker() == nil
	})
}

// isRequesting reports whether a node requests a restart, and is there to use a lease.
func (m *Machine) isRequesting() bool { return !m.Request.IsZero() && m.Alive && !m.Leaving }

// requestPriority orders restart requests, first to last. Within each kind the coordinator follows the other masters,
// so that leadership changes only once.
type requestPriority int

const (
	restartUnhealthyK3s requestPriority = iota // the restart may repair it, and the other masters wait for that
	restartK3s                                 // certificates must not wait behind drains
	restartCoordinatorK3s
	rebootMaster // before workers: a kubelet must not be newer than the API server
	rebootCoordinator
	rebootWorker
	configureWorker // before masters: the site can spare it more easily
	configureMaster
	configureCoordinator
	retryMissedLease // otherwise all nodes would wait behind a master whose disk is full
)

func (s *Input) requestPriority(m *Machine) requestPriority {
	switch kind := m.Request.Kind; {
	case s.Timers[m.ID].missedLease:
		return retryMissedLease
	case kind == KindK3sRestart && m.HealthyFor == 0:
		return restartUnhealthyK3s
	case kind == KindK3sRestart && m.ID == s.Coordinator:
		return restartCoordinatorK3s
	case kind == KindK3sRestart:
		return restartK3s
	case kind == KindConfiguration && m.ID == s.Coordinator:
		return configureCoordinator
	case kind == KindConfiguration && m.Master:
		return configureMaster
	case kind == KindConfiguration:
		return configureWorker
	case !m.Master:
		return rebootWorker
	case m.ID == s.Coordinator:
		return rebootCoordinator
	}
	return rebootMaster
}

// checkRequest holds a request back if its subject has failed elsewhere, or if it waits for the window or a canary.
func (r restart) checkRequest() condition.List {
	switch failed := r.State.Failure(r.subject); {
	case failed.Node == "" || r.m.Request.Force:
	case r.subject.Kind == KindConfiguration:
		return condition.ConfigFailedOnPeer.New("node", failed.Node).List()
	default:
		return condition.ImageFailedOnPeer.New("node", failed.Node).List()
	}
	if deferral := r.requestDeferral(r.m); !deferral.IsZero() {
		return deferral.List()
	}
	if canary := r.pendingCanary(r.m); canary != nil {
		return condition.WaitingForConfigTrial.New("node", canary.ID).List()
	}
	return nil
}

// RequestWaitReason returns what a node that requests a restart waits for. It returns no condition if the node only
// waits for the coordinator.
func RequestWaitReason(s Input, id string) condition.Condition {
	m := s.machine(id)
	if m == nil {
		return condition.Condition{}
	}
	return condition.First(s.requestOf(m).waitReason()...)
}
