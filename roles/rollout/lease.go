package rollout

import (
	"cmp"
	"slices"

	"github.com/muster-edge/muster/api/condition"
)

// restart is a restart that a machine needs: the one that it requests, or the upgrade that follows from the site's
// target. Every lease is granted for a restart, by the same rules.
type restart struct {
	*Input
	m       *Machine
	subject Subject
	image   Image // of an upgrade
}

func (s *Input) requestOf(m *Machine) restart { return restart{s, m, m.Request.Subject, Image{}} }

func (s *Input) upgradeOf(m *Machine, image Image) restart {
	return restart{s, m, Subject{KindUpgrade, image.Digest}, image}
}

// restarts returns the restarts that have no lease yet, in the order in which they get one. Requests come first.
func (s *Input) restarts() (all []restart) {
	for _, m := range s.Machines {
		if m.isRequesting() && !s.yieldsToWorkers(m) {
			all = append(all, s.requestOf(m))
		}
	}
	slices.SortFunc(all, func(a, b restart) int {
		return cmp.Or(cmp.Compare(s.requestPriority(a.m), s.requestPriority(b.m)), cmp.Compare(a.m.ID, b.m.ID))
	})
	for _, m := range s.queue() {
		if step, image := s.step(m); step == Waiting {
			all = append(all, s.upgradeOf(m, image))
		}
	}
	return slices.DeleteFunc(all, restart.hasLease)
}

func (r restart) hasLease() bool { return r.isLeased(r.m) }

func (r restart) isUpgrade() bool { return r.subject.Kind == KindUpgrade }

func (r restart) reboots() bool {
	return r.isUpgrade() || r.requestInterruption(r.m) == InterruptionReboot
}

// isRollback reports whether the restart takes the machine back from a change that has failed or was withdrawn.
func (r restart) isRollback() bool {
	if r.subject.Kind == KindConfiguration {
		return r.subject.ID != r.Configuration && r.State.Regression.Reverts(r.Configuration, r.m.ID)
	}
	return r.isUpgrade() && r.State.Undo
}

// IsRollback reports whether a node holds a lease to roll back. Such a restart waits for no gate.
func (s Input) IsRollback(id string) bool {
	return restart{&s, &Machine{ID: id}, s.State.Leases[id].Subject, Image{}}.isRollback()
}

func (r restart) isGated() bool { return r.reboots() && !r.isRollback() }

// waitReason explains why the restart does not go ahead now, and returns nil if it does.
func (r restart) waitReason() condition.List {
	if holder, lease, has := r.requestedLease(); has && holder != r.m.ID {
		return r.waitingForHolder(holder, lease).List()
	}
	if reason := r.blocker(); reason != nil || r.hasLease() {
		return reason
	}
	// The rest holds up only the grant. The drain itself may close a gate, and may outlast the window.
	if wait := r.upgradeDeferral(); r.isUpgrade() && !wait.IsZero() {
		return wait.List()
	}
	if wait := r.workloadWait(); !wait.IsZero() {
		return wait.List()
	}
	if r.isGated() {
		return r.Gate.List()
	}
	return nil
}

// blocker explains why the restart is not safe now, and returns nil if it is. A lease that has not started is revoked
// for the same reasons.
func (r restart) blocker() condition.List {
	checks := []func() condition.List{r.checkSite, r.checkRequest, r.checkQuorum, r.checkTrial}
	if r.isUpgrade() {
		checks = []func() condition.List{
			r.checkRollout, r.checkSite, r.checkQuorum, r.checkVersionSkew, r.checkCanary, r.checkOrder, r.checkMaxUnavailable,
		}
	}
	for _, check := range append(checks, r.checkLastPods) {
		if reason := check(); reason != nil {
			return reason
		}
	}
	return nil
}

// checkSite holds a restart back while the site replaces or restores a master, or the node has postponed its reboot.
func (r restart) checkSite() condition.List {
	// A successor with a wrong K3s setting must restart to complete the replacement.
	completesReplacement := r.subject.Kind == KindK3sRestart && r.m.Joining
	switch {
	case !r.BlockedReason.IsZero() && !completesReplacement:
		return r.BlockedReason.List()
	case r.reboots() && !(r.isRollback() && YieldsToRollback(r.m.Postponement)):
		return r.m.Postponement.About(r.m.ID).List()
	}
	return nil
}

// YieldsToRollback reports whether a rollback goes ahead despite this [Machine.Postponement].
func YieldsToRollback(postponement condition.Condition) bool {
	return postponement.Code == condition.RebootAwaitsJob || postponement.Code == condition.DrainFailed
}

// canAwaitRedundancy reports whether the restart is a planned interruption. A [KindK3sRestart] is none, because it
// renews a certificate or a token. Nor is the repair of an unhealthy master, which the tiebreaker may be waiting for.
func (r restart) canAwaitRedundancy() bool {
	interrupts := r.reboots() || r.requestInterruption(r.m) == InterruptionK3s
	isUrgent := r.isRollback() || r.m.Request.Now || r.State.SkipsGates
	return interrupts && !isUrgent && r.m.HealthyFor > 0
}

// checkQuorum keeps a master from restarting while another one is missing: masters are the voters of the ledger and
// the members of etcd. A planned restart also waits until the site has quorum without the master, which may depend on a
// witness. A master's upgrade also holds up the requests of workers.
func (r restart) checkQuorum() condition.List {
	for _, o := range r.masters() {
		isUpgrading := r.State.Leases[o.ID].Kind == KindUpgrade
		switch {
		case o == r.m:
		case isUpgrading && (r.m.Master || !r.isUpgrade()):
			return condition.WaitingForMasterUpgrade.New("node", o.ID).List()
		case !r.m.Master:
		case !o.Alive:
			return condition.WaitingForOfflineMaster.New("node", o.ID).List()
		case o.HealthyFor == 0 && (!o.Serving || !r.mayRepair(o)):
			return condition.List{condition.TypeRolloutProgressing.Pending("Waiting for master {@node} to become healthy.",
				"node", o.ID), o.unhealthyCause().About(o.ID)}
		}
	}
	if r.m.AwaitsRedundancy && r.canAwaitRedundancy() {
		return condition.RestartAwaitsRedundancy.New().List()
	}
	return nil
}

// mayRepair reports whether the restart may correct a setting that also keeps another master from being healthy. If
// every master needs that correction, waiting for healthy peers would deadlock, so a serving API server suffices.
func (r restart) mayRepair(other *Machine) bool {
	bothRestartK3s := r.subject.Kind == KindK3sRestart && other.Request.Kind == KindK3sRestart
	return bothRestartK3s || (r.subject.Kind == KindConfiguration && r.m.HealthyFor == 0)
}

// grantLeases grants a lease for every restart that can go ahead.
func (p *planner) grantLeases() {
	for _, r := range p.restarts() {
		if !r.hasLease() && r.waitReason() == nil {
			isOnTrial := p.beginTrial(r)
			p.decide(GrantLease{ID: r.m.ID, Subject: r.subject, Image: r.image, Provisional: isOnTrial && r.reboots()})
		}
	}
}

// superviseLease releases a lease once its holder is healthy again or has been removed.
func (p *planner) superviseLease(id string, lease Lease) {
	m := p.machine(id)
	switch {
	case m == nil, m.Leaving && lease.isRequested():
		p.decide(ReleaseLease{id})
	case !lease.Started:
		p.supervisePendingLease(m, lease)
	case lease.isRequested():
		p.superviseRequest(m, lease)
	default:
		p.superviseUpgrade(m, lease)
	}
}

// supervisePendingLease revokes a lease that has not started if its restart is no longer needed or safe, or if its
// holder does not use it. Such a node is not skipped: it gets another lease after the others.
func (p *planner) supervisePendingLease(m *Machine, lease Lease) {
	r, isNeeded := p.requestOf(m), m.isRequesting()
	if lease.Kind == KindUpgrade {
		image, _ := p.desiredImage(m)
		r, isNeeded = p.upgradeOf(m, image), m.Alive && !m.needsDownload(image)
	}
	isUnused := p.timeInStep(m) >= p.beginTimeout()
	isStalled := p.State.Trial.IsStalled && !r.workloadWait().IsZero()
	switch isObsolete := !isNeeded || r.subject != lease.Subject; {
	case isObsolete, isUnused, isStalled, r.waitReason() != nil:
		p.decide(ReleaseLease{m.ID})
	case lease.awaitsConfirmation(m) && (p.Workloads.Wait.IsZero() || p.Workloads.AwaitsRestart):
		p.decide(ConfirmLease{m.ID})
	}
}

func (l Lease) awaitsConfirmation(m *Machine) bool { return l.Provisional && m.DrainedFence == l.Fence }
