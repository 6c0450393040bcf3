package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// RestartRequest is a restart that a machine asks for by itself, beside any rollout: a person asked for it there, its site has
// another configuration, or K3s on a master has settings, a token or certificates that it reads only when it starts. One
// machine of the site has its turn for a wish at a time, and no rollout begins meanwhile.
type RestartRequest struct {
	Subject
	// Force tries the subject although another node rolled back from it.
	Force bool `json:"force,omitempty"`
}

// Validated returns the wish as the coordinator may copy it into a lease, or the zero value if it is of no known kind.
func (r RestartRequest) Validated() RestartRequest {
	switch r.Kind {
	case KindReboot, KindConfiguration:
		r.ID = Truncate(r.ID, MaxDigestLength)
		return r
	case KindK3sRestart:
		return RestartRequest{Subject: K3sRestart()}
	}
	return RestartRequest{}
}

// IsAboutRequest tells whether a decision is about a restart that a machine asked for, and not about the rollout.
func (s State) IsAboutRequest(d Decision) bool {
	switch d := d.(type) {
	case GrantLease:
		return d.Subject.isRequested()
	case ReleaseLease:
		return s.Leases[d.ID].isRequested()
	case RecordFailure, ClearFailure:
		return true
	}
	return false
}

// requestedLease returns who has its turn because it asked for it, if anybody does.
func (s *Site) requestedLease() (id string, lease Lease, has bool) {
	for _, id := range slices.Sorted(maps.Keys(s.State.Leases)) {
		if lease := s.State.Leases[id]; lease.isRequested() {
			return id, lease, true
		}
	}
	return "", Lease{}, false
}

// requestedLeaseBlocker says that a rollout waits for such a machine, "" if it need not.
func (s *Site) requestedLeaseBlocker() string {
	id, lease, has := s.requestedLease()
	name := s.Name(id)
	switch {
	case !has:
		return ""
	case lease.Kind == KindK3sRestart:
		return fmt.Sprintf("K3s on %s restarts first", name)
	}
	reason := name + " restarts first, as somebody asked"
	if lease.Kind == KindConfiguration {
		reason = name + " tries a configuration first (`muster config status`)"
	}
	if m := s.machine(id); lease.Started && (m == nil || !m.Alive) {
		reason += fmt.Sprintf("; if it never will be back, `muster node remove %s --yes` lets the others go on", name)
	}
	return reason
}

// superviseRequestedLease ends the turn of a machine that is well again, or that can no longer be spared before it begins.
func (p *planner) superviseRequestedLease(id string, lease Lease) {
	m := p.machine(id)
	switch tried := lease.Subject.ID; {
	case m == nil || m.Leaving:
	case !lease.Started:
		if m.Alive && m.Request.Subject == lease.Subject && p.timeInStep(m) < beginTimeout && p.requestBlocker(m) == "" {
			return
		}
	case m.CompletedFence != lease.Fence && !p.canAbandonLease(m, lease):
		return
	case tried != "" && (m.current(lease.Kind) != tried || m.CompletedFence != lease.Fence):
		p.recordFailure(m, Failure{lease.Subject, id})
	case tried != "":
		// It was not the image's fault. A worker's success cancels only its own failure.
		if f := p.State.Failure(lease.Subject); f.Node != "" && (f.Node == id || m.Master) {
			p.decide(ClearFailure{f})
		}
	}
	p.decide(ReleaseLease{id})
}

// recordFailure keeps other nodes from trying what failed. It never replaces another node's failure that still applies.
func (p *planner) recordFailure(m *Machine, f Failure) {
	if f.Kind == KindConfiguration && f.Subject.ID != p.Configuration {
		return // no other node is about to try it
	}
	if f.Kind != KindConfiguration && !m.canAddEntry(len(p.State.Failures), maxFailures) {
		return
	}
	if earlier := p.State.Failure(f.Subject); earlier.Node == "" || p.hasRecovered(earlier) {
		p.decide(RecordFailure{f})
	}
}

// current returns what a machine runs of that which turns of a kind try.
func (m *Machine) current(kind Kind) string {
	if kind == KindConfiguration {
		return m.Configuration.Current
	}
	return m.Running.Digest
}

// canAbandonLease tells whether the others wait no longer for a machine that is away. For a machine they do: whoever
// restarts next might not come back either. But a K3s that does not come up again ends its turn, for its machine was
// not told to restart: were it lost, its place could not be given on. And a worker's machine keeps no master from new
// certificates and tokens. In neither case do two masters go down: no other one is spared while the first is not well.
func (p *planner) canAbandonLease(m *Machine, lease Lease) bool {
	return p.timeInStep(m) >= requestedRestartTimeout && (lease.Kind == KindK3sRestart || lease.Kind == KindConfiguration || !m.Master &&
		slices.ContainsFunc(p.Machines, func(o *Machine) bool {
			return o.Request.Kind == KindK3sRestart && o.Master && o.Alive && !o.Leaving && p.requestBlocker(o) == ""
		}))
}

// grantRequest gives the first machine its turn that asks for one and can be spared.
func (p *planner) grantRequest() {
	if _, _, taken := p.requestedLease(); taken {
		return
	}
	var waiting []*Machine
	for _, m := range p.Machines {
		if _, leased := p.State.Leases[m.ID]; !m.Request.IsZero() && m.Alive && !m.Leaving && !leased {
			waiting = append(waiting, m)
		}
	}
	// Masters first: a kubelet must not be newer than the API server (Kubernetes, version skew policy). A configuration is
	// tried by workers first, as the site does without one of them more easily. Who makes no use of its turn goes last:
	// behind a master whose disk is full everybody would wait.
	rank := func(m *Machine) int {
		switch {
		case p.Timers[m.ID].idle:
			return 6
		case m.Request.Kind == KindConfiguration && m.ID == p.Coordinator:
			return 5
		case m.Request.Kind == KindConfiguration && m.Master:
			return 4
		case m.Request.Kind == KindConfiguration:
			return 3
		case m.Request.Kind == KindK3sRestart && m.HealthyFor == 0:
			return -1 // the restart may mend it, and the others wait for that
		case m.Master && m.ID != p.Coordinator:
			return 0
		case m.Master:
			return 1
		}
		return 2
	}
	slices.SortFunc(waiting, func(a, b *Machine) int { return cmp.Or(rank(a)-rank(b), cmp.Compare(a.ID, b.ID)) })
	for _, m := range waiting {
		if p.requestBlocker(m) == "" && !p.yieldsToWorkers(m) {
			p.decide(GrantLease{ID: m.ID, Subject: m.Request.Subject})
			return
		}
	}
}

// requestBlocker says why a machine that asks for a restart cannot be spared now, whoever has a turn for a wish; "" if it
// can.
func (s *Site) requestBlocker(m *Machine) string {
	failed := s.State.Failure(m.Request.Subject)
	switch joins := m.Request.Kind == KindK3sRestart && m.Joining; { // with a wrong setting it would never be done
	case joins:
	case s.BlockedReason != "":
		return s.BlockedReason
	case s.upgradingMaster() != nil:
		return s.upgradingMaster().Name + " has its turn in the rollout, and nobody else goes meanwhile (`muster rollout status`)"
	}
	switch {
	case failed.Node == "" || m.Request.Force || s.hasRecovered(failed):
	case m.Request.Kind == KindConfiguration:
		return fmt.Sprintf("%s took the same configuration and did not stay with it: `muster config status` says why", s.Name(failed.Node))
	default:
		return fmt.Sprintf("%s restarted into the same image and did not stay with it: look there why; `muster reboot --force` tries it here",
			s.Name(failed.Node))
	}
	if canary := s.awaitedCanary(m); canary != nil {
		return canary.Name + " tries the configuration first"
	}
	if !m.Master {
		return ""
	}
	for _, o := range s.masters() {
		// K3s may serve with a setting that keeps the Node from being Ready. Masters that all have it, and its
		// correction, would wait for each other for ever. So would those that a configuration has made ill.
		corrected := o.Serving && (m.Request.Kind == KindK3sRestart && o.Request.Kind == KindK3sRestart ||
			m.Request.Kind == KindConfiguration && m.HealthyFor == 0)
		if o != m && !(o.Alive && (o.HealthyFor > 0 || corrected)) {
			return o.Name + ", another master, is not well"
		}
	}
	return ""
}

// upgradingMaster returns a master that has its turn in the rollout, nil if none does.
func (s *Site) upgradingMaster() *Machine {
	for _, m := range s.masters() {
		if s.State.Leases[m.ID].Kind == KindUpgrade {
			return m
		}
	}
	return nil
}

// hasRecovered tells whether a machine has what it did not stay with after all, and is well: it was only late.
func (s *Site) hasRecovered(f Failure) bool {
	m := s.machine(f.Node)
	return m != nil && m.Alive && m.HealthyFor > 0 && m.current(f.Kind) == f.Subject.ID
}

// RequestWaitReason says what a machine waits for that asks for a restart, "" if only for the coordinator.
func RequestWaitReason(s Site, id string) string {
	m := s.machine(id)
	if m == nil {
		return ""
	}
	holder, lease, has := s.requestedLease()
	if !has || holder == id {
		return s.requestBlocker(m)
	}
	name, h := s.Name(holder), s.machine(holder)
	switch {
	case lease.Kind == KindConfiguration && (!lease.Started || h != nil && h.Alive):
		return name + " tries a configuration first"
	case !lease.Started && lease.Kind == KindK3sRestart:
		return "K3s on " + name + " restarts first"
	case !lease.Started:
		return name + " restarts first"
	case lease.Kind == KindK3sRestart:
		return fmt.Sprintf("K3s on %s restarts and is not well yet: `muster why` there tells more", name)
	case h != nil && h.Alive && !h.Request.IsZero():
		return name + " restarts now"
	case h != nil && h.Alive:
		return fmt.Sprintf("%s has restarted and is not well yet: `muster why` there tells more; `muster node remove %s --yes` lets the others go on", name, name)
	}
	return fmt.Sprintf("%s restarts and is not back; if it never will be, `muster node remove %s --yes` lets the others go on",
		name, name)
}
