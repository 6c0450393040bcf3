package rollout

import (
	"cmp"
	"fmt"
	"slices"
)

// leaseBlocker says why a machine cannot be spared now, "" if it can. It is asked before a machine gets a lease, and
// again until it begins.
func (s *Site) leaseBlocker(m *Machine, image Image) string {
	pause, paused := s.activeHold("")
	switch {
	case paused:
		return "the rollout pauses: " + pause.String()
	case s.State.Undo:
	case s.State.HaltReason != "":
		return "the rollout has halted"
	case s.State.isHeldByPublisher():
		return s.State.Followed.HoldReason
	case !s.State.Staged:
		return "the image is not on every machine yet"
	}
	if reason := cmp.Or(s.BlockedReason, s.requestedLeaseBlocker()); reason != "" {
		return reason
	}
	c := leaseCheck{s, m, image}
	for _, check := range []func() string{c.checkQuorum, c.checkVersionSkew, c.checkCanary, c.checkOrder, c.checkMaxUnavailable} {
		if reason := check(); reason != "" {
			return reason
		}
	}
	return ""
}

// leaseCheck is what a machine waits for: to restart into an image. Each of its methods is a reason why it has to wait on.
type leaseCheck struct {
	*Site
	m     *Machine
	image Image
}

// checkQuorum keeps a master from restarting while another one is missing: masters are the voters of the ledger and
// the members of etcd.
func (c leaseCheck) checkQuorum() string {
	if !c.m.Master {
		return ""
	}
	for _, o := range c.masters() {
		if o == c.m {
			continue
		}
		if _, leased := c.State.Leases[o.ID]; leased {
			return fmt.Sprintf("%s, another master, has its turn", o.Name)
		}
		if !o.Alive {
			return fmt.Sprintf("%s, another master, is off or cut off: switch it on, or `muster node remove %s --yes`",
				o.Name, o.Name)
		}
		if o.HealthyFor == 0 {
			return fmt.Sprintf("%s, another master, is not well: %s", o.Name, o.describeUnhealthy())
		}
	}
	return ""
}

// checkVersionSkew keeps K3s in order: a master is at most one minor version ahead of the others, and a worker never
// ahead of any. A master that is off counts, for it comes back with what it ran.
func (c leaseCheck) checkVersionSkew() string {
	ahead := 0
	if c.m.Master {
		ahead = 1
	}
	for _, o := range c.masters() {
		if o != c.m && o.Running.K3sMinor > 0 && c.image.K3sMinor > o.Running.K3sMinor+ahead {
			reason := fmt.Sprintf("%s, a master, has to run K3s 1.%d first", o.Name, c.image.K3sMinor-ahead)
			if o.Running.Digest == "" {
				reason += ": it keeps its own system, and `muster join --k3s VERSION` there renews K3s"
			}
			return reason
		}
	}
	return ""
}

// checkCanary lets one machine of the site try an image before all others, and then one of each model of hardware before
// the others of that model. What comes back goes to an image that did well, and waits for no canary.
func (c leaseCheck) checkCanary() string {
	if c.State.Undo || c.isProven(c.image.Digest, c.m.Model) {
		return ""
	}
	canary := !c.isProven(c.image.Digest, "")
	for _, o := range c.Machines {
		if o == c.m || !c.isUnavailable(o) || !canary && o.Model != c.m.Model {
			continue
		}
		lease, leased := c.State.Leases[o.ID]
		tried := o.Running.Digest
		if leased {
			tried = lease.Subject.ID
		}
		if o.Platform != c.m.Platform && c.isProven(tried, "") {
			continue // the image did well on that processor
		}
		if leased && lease.Subject.ID != c.image.Digest {
			return fmt.Sprintf("%s has to be back before anybody tries %s", o.Name, c.image.Version)
		}
		return fmt.Sprintf("%s tries %s first", o.Name, c.image.Version)
	}
	return ""
}

// checkOrder lets those go first that need an image in between (history S42), and masters before workers. Only the
// canary may be a worker.
func (c leaseCheck) checkOrder() string {
	target := &c.State.Target
	for _, o := range c.Machines {
		switch {
		case o == c.m:
		case !c.m.NeedsIntermediate && o.NeedsIntermediate && o.Staged == target.Intermediate.Digest && c.isUpgrading(o):
			return fmt.Sprintf("%s takes %s first", o.Name, target.Intermediate.Version)
		case c.m.Master || !o.Master || !c.isUpgrading(o) || c.m.NeedsIntermediate && !o.NeedsIntermediate && !c.isUnavailable(o):
		case c.State.Undo || c.isProven(c.image.Digest, ""):
			return fmt.Sprintf("masters go first, and %s has not arrived", o.Name)
		}
	}
	return ""
}

// checkMaxUnavailable keeps workers to the number that the target allows.
func (c leaseCheck) checkMaxUnavailable() string {
	if c.m.Master {
		return ""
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
	if unavailable < c.State.Target.MaxUnavailable.resolve(workers) {
		return ""
	}
	return fmt.Sprintf("%d of %d workers are away, and no more may be at once", unavailable, workers)
}

// queue returns the machines in the order of their turns. Each processor has its canary, and canaries come first. They
// are workers if there are any, for those vote on nothing.
func (s *Site) queue() []*Machine {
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
		if !s.State.Target.First.matches(m) {
			rank++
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
