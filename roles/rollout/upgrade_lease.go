package rollout

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/skew"
)

// checkRollout holds an upgrade back unless the rollout is running.
func (r restart) checkRollout() condition.List {
	pause, paused := r.pause()
	switch {
	case paused:
		return append(condition.RolloutPaused.New().List(), pause.conditions()...)
	case r.State.Undo:
	case r.IsReleaseDue():
		return condition.TypeRolloutProgressing.Pending(
			"The site's configuration names another release, which is not resolved yet.").List()
	case r.State.IsHalted():
		return condition.RolloutHalted.New().List()
	case r.State.isHeldByPublisher():
		return r.State.Followed.HoldReason.List()
	case !r.State.Staged:
		return condition.TypeRolloutProgressing.Pending("Waiting for all nodes to download the image.").List()
	}
	return nil
}

// checkVersionSkew enforces the skew policy: a master takes a step only once all others could take it too, and a worker
// is never a minor version ahead of any master. Offline masters are included, because they return with their old version.
func (r restart) checkVersionSkew() condition.List {
	for _, o := range r.masters() {
		oldest := r.guaranteedK3s(o)
		required, _ := skew.Intermediate(oldest, r.image.K3s)
		if !r.m.Master && !oldest.IsZero() && oldest.Minor < r.image.K3s.Minor {
			required = fmt.Sprintf("v1.%d", r.image.K3s.Minor)
		} else if !r.m.Master || o == r.m || required == "" {
			continue
		}
		if o.Running.Digest == "" {
			return condition.WaitingForHostK3s.New("node", o.ID, "version", required).List()
		}
		return condition.TypeRolloutProgressing.Pending("Waiting for master {@node} to run K3s {version}.",
			"node", o.ID, "version", required).List()
	}
	return nil
}

// guaranteedK3s returns the oldest K3s that a master may yet run. Until its upgrade is complete, the master can roll
// back to the image in its other slot, even while it is on hold.
func (s *Input) guaranteedK3s(m *Machine) skew.Version {
	lease := s.State.Leases[m.ID]
	canRollBack := lease.Kind == KindUpgrade && lease.Started && !s.hasCompletedRestart(m, lease)
	if canRollBack && m.Previous.K3s.Before(m.Running.K3s) {
		return m.Previous.K3s
	}
	return m.Running.K3s
}

// checkCanary lets one machine try an image before all others, and then one of each hardware model before the others of
// that model. A rollback returns to a known-good image and needs no canary.
func (r restart) checkCanary() condition.List {
	if r.State.Undo || r.isProven(r.image.Digest, r.m.Model) {
		return nil
	}
	isUnproven := !r.isProven(r.image.Digest, anyModel)
	for _, o := range r.Machines {
		isCanary := isUnproven || o.Model == r.m.Model
		if o == r.m || !isCanary || !r.isUnavailable(o) {
			continue
		}
		lease, leased := r.State.Leases[o.ID]
		tried := o.Running.Digest
		if leased {
			tried = lease.Subject.ID
		}
		if o.Platform != r.m.Platform && r.isProvenOnPlatform(tried, o.Platform) {
			continue
		}
		if leased && lease.Subject.ID != r.image.Digest {
			return condition.TypeRolloutProgressing.Pending(
				"Waiting for {@node} to finish an earlier upgrade before any node tries {image}.",
				"node", o.ID, "image", r.image.Version).List()
		}
		return condition.TypeRolloutProgressing.Pending("Waiting for {@node} to try {image} first.",
			"node", o.ID, "image", r.image.Version).List()
	}
	return nil
}

// checkOrder upgrades masters before workers. Only a canary worker may precede the masters. After a workload has broken,
// the nodes roll back one at a time instead, so that its pods have somewhere to go.
func (r restart) checkOrder() condition.List {
	if r.State.Undo && r.State.HaltReason.Has(condition.WorkloadBroken) {
		return r.awaitOtherLeases()
	}
	if r.m.Master {
		return nil
	}
	for _, o := range r.masters() {
		// A master may have postponed its reboot until a replica on a worker is repaired.
		goesFirst := o.Postponement.IsZero() && !r.Timers[o.ID].missedLease && r.isUpgrading(o)
		if goesFirst && (r.State.Undo || r.isProven(r.image.Digest, anyModel)) {
			return condition.WaitingForMasterUpgrade.New("node", o.ID).List()
		}
	}
	return nil
}

// checkMaxUnavailable enforces Strategy.MaxUnavailable for workers.
func (r restart) checkMaxUnavailable() condition.List {
	if r.m.Master {
		return nil
	}
	workers, unavailable := 0, 0
	for _, o := range r.Machines {
		if !o.Master {
			workers++
			if o != r.m && r.isUnavailable(o) {
				unavailable++
			}
		}
	}
	if unavailable < r.Strategy.MaxUnavailable.resolve(workers) {
		return nil
	}
	return condition.TypeRolloutProgressing.Pending("{unavailable} of {workers} workers are unavailable, which is the limit.",
		"unavailable", unavailable, "workers", workers).List()
}

// queue returns the machines in upgrade order. Each platform has its own canary, and canaries come first. Workers are
// preferred as canaries, because they do not affect quorum.
func (s *Input) queue() []*Machine {
	proven := map[string]bool{}
	mayBeCanary := func(m *Machine) bool {
		image, _ := s.State.Target.ForPlatform(m.Platform)
		if _, known := proven[image.Digest]; !known {
			proven[image.Digest] = s.isProven(image.Digest, anyModel)
		}
		return !s.State.Undo && !proven[image.Digest]
	}
	causedRollback := func(m *Machine) bool { return s.State.Undo && m.ID == s.State.HaltedBy }
	return slices.SortedFunc(slices.Values(s.Machines), func(a, b *Machine) int {
		canaryA, canaryB := mayBeCanary(a), mayBeCanary(b)
		return cmp.Or(
			trueFirst(!s.Timers[a.ID].missedLease, !s.Timers[b.ID].missedLease),
			trueFirst(causedRollback(a), causedRollback(b)), // a workload may be pinned to it
			trueFirst(canaryA && !a.Master, canaryB && !b.Master),
			trueFirst(canaryA, canaryB),
			trueFirst(a.Master, b.Master),
			trueFirst(a.ID != s.Coordinator, b.ID != s.Coordinator),
			cmp.Compare(a.Name, b.Name),
		)
	})
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// superviseUpgrade releases a started lease once the node has been healthy for the soak time, and handles rollbacks and
// timeouts.
func (p *planner) superviseUpgrade(m *Machine, lease Lease) {
	switch {
	case p.hasCompletedRestart(m, lease) && m.Running.Digest != lease.Subject.ID:
		p.handleRollback(m, lease.Image())
	case p.hasCompletedRestart(m, lease):
		if hasSoaked := m.HealthyFor >= p.Strategy.Soak && !p.holdsLeases(); hasSoaked || p.State.Undo {
			p.decide(ReleaseLease{m.ID})
		}
	case !p.IsHeld(m.ID) && p.timeInStep(m) >= restartTimeout:
		p.halt(m, condition.UpgradeStuck.New("node", m.ID, "image", lease.Version))
	}
}
