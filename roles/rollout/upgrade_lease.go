package rollout

import (
	"cmp"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// upgradeBlocker explains why a node cannot safely restart for an upgrade now, and returns nil if it can. It is called
// before the node gets a lease, and again until the node starts its restart.
func (s *Input) upgradeBlocker(m *Machine, image Image) condition.List {
	pause, paused := s.pause()
	switch {
	case paused:
		return append(condition.RolloutPaused.New().List(), pause.conditions()...)
	case s.State.Undo:
	case s.IsReleaseDue():
		return condition.WaitingForRelease.New().List()
	case s.State.IsHalted():
		return condition.RolloutHalted.New().List()
	case s.State.isHeldByPublisher():
		return s.State.Followed.HoldReason.List()
	case !s.State.Staged:
		return condition.WaitingForStaging.New().List()
	case s.AwaitsAddons():
		return condition.WaitingForAddons.New().List()
	}
	if !s.BlockedReason.IsZero() {
		return s.BlockedReason.List()
	}
	if !m.Postponement.IsZero() {
		return m.Postponement.About(m.ID).List()
	}
	if holder, lease, has := s.requestedLease(); has {
		return s.waitingForHolder(holder, lease).List()
	}
	c := leaseCheck{s, m, image}
	checks := []func() condition.List{c.checkQuorum, c.checkVersionSkew, c.checkCanary, c.checkOrder, c.checkMaxUnavailable}
	for _, check := range checks {
		if reason := check(); reason != nil {
			return reason
		}
	}
	return nil
}

// leaseCheck checks whether a machine may restart into an image. Each method returns a reason to wait, or nil.
type leaseCheck struct {
	*Input
	m     *Machine
	image Image
}

// checkQuorum keeps a master from restarting while another one is missing: masters are the voters of the ledger and
// the members of etcd.
func (c leaseCheck) checkQuorum() condition.List {
	if !c.m.Master {
		return nil
	}
	for _, o := range c.masters() {
		if o == c.m {
			continue
		}
		if _, leased := c.State.Leases[o.ID]; leased {
			return condition.WaitingForMasterUpgrade.New("node", o.ID).List()
		}
		if !o.Alive {
			return condition.WaitingForOfflineMaster.New("node", o.ID).List()
		}
		if o.HealthyFor == 0 {
			return condition.List{condition.WaitingForUnhealthyMaster.New("node", o.ID), o.unhealthyCause().About(o.ID)}
		}
	}
	return nil
}

// checkVersionSkew enforces the skew policy: a master is at most one minor version ahead of the others, and a worker
// never ahead of any master. Offline masters are included, because they return with their old version.
func (c leaseCheck) checkVersionSkew() condition.List {
	ahead := 0
	if c.m.Master {
		ahead = 1
	}
	for _, o := range c.masters() {
		if minor := c.guaranteedK3sMinor(o); o != c.m && minor > 0 && c.image.K3sMinor > minor+ahead {
			required := c.image.K3sMinor - ahead
			if o.Running.Digest == "" {
				return condition.WaitingForHostK3s.New("node", o.ID, "minor", required).List()
			}
			return condition.WaitingForMasterK3s.New("node", o.ID, "minor", required).List()
		}
	}
	return nil
}

// guaranteedK3sMinor returns the oldest K3s minor version that a master may yet run, or 0 if it is unknown. Until its
// upgrade is complete, the master can roll back to the image in its other slot, even while it is on hold.
func (s *Input) guaranteedK3sMinor(m *Machine) int {
	lease := s.State.Leases[m.ID]
	canRollBack := lease.Kind == KindUpgrade && lease.Started && !s.hasCompletedRestart(m, lease)
	if canRollBack && m.Previous.K3sMinor > 0 {
		return min(m.Running.K3sMinor, m.Previous.K3sMinor)
	}
	return m.Running.K3sMinor
}

// checkCanary lets one machine try an image before all others, and then one of each hardware model before the others of
// that model. A rollback returns to a known-good image and needs no canary.
func (c leaseCheck) checkCanary() condition.List {
	if c.State.Undo || c.isProven(c.image.Digest, c.m.Model) {
		return nil
	}
	canary := !c.isProven(c.image.Digest, "")
	for _, o := range c.Machines {
		triesForNode := canary || o.Model == c.m.Model
		if o == c.m || !triesForNode || !c.isUnavailable(o) {
			continue
		}
		lease, leased := c.State.Leases[o.ID]
		tried := o.Running.Digest
		if leased {
			tried = lease.Subject.ID
		}
		if o.Platform != c.m.Platform && c.isProvenOnPlatform(tried, o.Platform) {
			continue
		}
		if leased && lease.Subject.ID != c.image.Digest {
			return condition.WaitingForEarlierUpgrade.New("node", o.ID, "image", c.image.Version).List()
		}
		return condition.WaitingForCanary.New("node", o.ID, "image", c.image.Version).List()
	}
	return nil
}

// checkOrder upgrades masters before workers. Only a canary worker may precede the masters.
func (c leaseCheck) checkOrder() condition.List {
	if c.m.Master {
		return nil
	}
	for _, o := range c.masters() {
		// A master may have postponed its reboot until a replica on a worker is repaired.
		goesFirst := o.Postponement.IsZero() && c.isUpgrading(o)
		if goesFirst && (c.State.Undo || c.isProven(c.image.Digest, "")) {
			return condition.WaitingForMasterUpgrade.New("node", o.ID).List()
		}
	}
	return nil
}

// checkMaxUnavailable enforces Strategy.MaxUnavailable for workers.
func (c leaseCheck) checkMaxUnavailable() condition.List {
	if c.m.Master {
		return nil
	}
	workers, unavailable := 0, 0
	for _, o := range c.Machines {
		if !o.Master {
			workers++
			if o != c.m && c.isUnavailable(o) {
				unavailable++
			}
		}
	}
	if unavailable < c.Strategy.MaxUnavailable.resolve(workers) {
		return nil
	}
	return condition.MaxUnavailableReached.New("unavailable", unavailable, "workers", workers).List()
}

// queue returns the machines in upgrade order. Each platform has its own canary, and canaries come first. Workers are
// preferred as canaries, because they do not affect quorum.
func (s *Input) queue() []*Machine {
	proven := map[string]bool{}
	rank := func(m *Machine) (rank int) {
		image, _ := s.State.Target.ForPlatform(m.Platform)
		if _, known := proven[image.Digest]; !known {
			proven[image.Digest] = s.isProven(image.Digest, "")
		}
		canary := !s.State.Undo && !proven[image.Digest]
		if !canary {
			rank += 8
		}
		if m.ID == s.Coordinator {
			rank += 2
		}
		if m.Master == canary {
			rank += 4
		}
		return rank
	}
	queue := slices.Clone(s.Machines)
	slices.SortFunc(queue, func(a, b *Machine) int { return cmp.Or(rank(a)-rank(b), cmp.Compare(a.Name, b.Name)) })
	return queue
}

// grantUpgradeLeases grants a lease to every machine that can safely restart, in upgrade order.
func (p *planner) grantUpgradeLeases() {
	if !p.upgradeDeferral().IsZero() {
		return
	}
	for _, m := range p.queue() {
		if step, image := p.step(m); step == Waiting && p.upgradeBlocker(m, image) == nil {
			p.decide(GrantUpgrade(m.ID, image))
		}
	}
}

// superviseUpgradeLease releases a lease once the node has been healthy for the soak time or was removed, and handles
// rollbacks and timeouts.
func (p *planner) superviseUpgradeLease(id string, lease Lease) {
	m := p.machine(id)
	_, held := p.activeHold(id)
	switch {
	case m == nil:
		p.decide(ReleaseLease{id})
	case !lease.Started:
		p.supervisePendingLease(m, lease)
	case p.hasCompletedRestart(m, lease) && m.Running.Digest != lease.Subject.ID:
		p.handleRollback(m, lease.Image())
	case p.hasCompletedRestart(m, lease):
		if m.HealthyFor >= p.Strategy.Soak || p.State.Undo {
			p.decide(ReleaseLease{id})
		}
	case !held && p.timeInStep(m) >= restartTimeout:
		p.halt(m, condition.UpgradeStuck.New("node", id, "image", lease.Version))
	}
}

// supervisePendingLease revokes an unstarted lease if its conditions no longer hold or it has timed out.
func (p *planner) supervisePendingLease(m *Machine, lease Lease) {
	image, _ := p.desiredImage(m)
	switch {
	case !m.Alive, image.Digest != lease.Subject.ID, m.needsDownload(image), p.upgradeBlocker(m, image) != nil:
		p.decide(ReleaseLease{m.ID})
	case p.timeInStep(m) >= p.beginTimeout():
		unused := condition.LeaseUnused.New("duration", p.timeInStep(m).Truncate(time.Minute))
		reason := append(unused.List(), m.cause(m.Problem)...)
		p.decide(ReleaseLease{m.ID})
		p.hold(m, HoldInfo{Reason: reason, Until: p.Now.Add(idleHoldDuration)})
	}
}
