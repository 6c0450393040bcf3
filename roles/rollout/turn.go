package rollout

import (
	"cmp"
	"fmt"
	"slices"
)

// objection says why a machine cannot be spared now, "" if it can. It is asked before a machine gets a lease, and
// again until it begins.
func (s *Site) objection(m *Machine, image Image) string {
	pause, paused := s.held("")
	switch {
	case paused:
		return "the rollout pauses: " + pause.String()
	case s.State.Undo:
	case s.State.Halted != "":
		return "the rollout has halted"
	case s.State.held():
		return s.State.Follow.Why
	case !s.State.Staged:
		return "the image is not on every machine yet"
	}
	if why := cmp.Or(s.Busy, s.wishFirst()); why != "" {
		return why
	}
	t := turn{s, m, image}
	for _, check := range []func() string{t.costsMajority, t.outrunsMasters, t.unproved, t.jumpsQueue, t.exceeds} {
		if why := check(); why != "" {
			return why
		}
	}
	return ""
}

// turn is what a machine waits for: to restart into an image. Each of its methods is a reason why it has to wait on.
type turn struct {
	*Site
	m     *Machine
	image Image
}

// costsMajority keeps a master from restarting while another one is missing: masters are the voters of the ledger and
// the members of etcd.
func (t turn) costsMajority() string {
	if !t.m.Master {
		return ""
	}
	for _, o := range t.masters() {
		if o == t.m {
			continue
		}
		if _, restarts := t.State.Leases[o.ID]; restarts {
			return fmt.Sprintf("%s, another master, has its turn", o.Name)
		}
		if !o.Alive {
			return fmt.Sprintf("%s, another master, is off or cut off: switch it on, or `muster node remove %s --yes`",
				o.Name, o.Name)
		}
		if o.Well == 0 {
			return fmt.Sprintf("%s, another master, is not well: %s", o.Name, o.why())
		}
	}
	return ""
}

// outrunsMasters keeps K3s in order: a master is at most one minor version ahead of the others, and a worker never
// ahead of any. A master that is off counts, for it comes back with what it ran.
func (t turn) outrunsMasters() string {
	ahead := 0
	if t.m.Master {
		ahead = 1
	}
	for _, o := range t.masters() {
		if o != t.m && o.Runs.Minor > 0 && t.image.Minor > o.Runs.Minor+ahead {
			why := fmt.Sprintf("%s, a master, has to run K3s 1.%d first", o.Name, t.image.Minor-ahead)
			if o.Runs.Digest == "" {
				why += ": it keeps its own system, and `muster join --k3s VERSION` there renews K3s"
			}
			return why
		}
	}
	return ""
}

// unproved lets one machine of the site try an image before all others, and then one of each model of hardware before
// the others of that model. What comes back goes to an image that did well, and waits for no canary.
func (t turn) unproved() string {
	if t.State.Undo || t.proved(t.image.Digest, t.m.Model) {
		return ""
	}
	canary := !t.proved(t.image.Digest, "")
	for _, o := range t.Machines {
		if o == t.m || !t.away(o) || !canary && o.Model != t.m.Model {
			continue
		}
		lease, restarts := t.State.Leases[o.ID]
		tries := o.Runs.Digest
		if restarts {
			tries = lease.Image.Digest
		}
		if o.Platform != t.m.Platform && t.proved(tries, "") {
			continue // the image did well on that processor
		}
		if restarts && lease.Image.Digest != t.image.Digest {
			return fmt.Sprintf("%s has to be back before anybody tries %s", o.Name, t.image.Version)
		}
		return fmt.Sprintf("%s tries %s first", o.Name, t.image.Version)
	}
	return ""
}

// jumpsQueue lets those go first that need an image in between (history S42), and masters before workers. Only the
// canary may be a worker.
func (t turn) jumpsQueue() string {
	target := &t.State.Target
	for _, o := range t.Machines {
		switch {
		case o == t.m:
		case !t.m.Old && o.Old && o.Staged == target.Via.Digest && t.moves(o):
			return fmt.Sprintf("%s takes %s first", o.Name, target.Via.Version)
		case t.m.Master || !o.Master || !t.moves(o) || t.m.Old && !o.Old && !t.away(o):
		case t.State.Undo || t.proved(t.image.Digest, ""):
			return fmt.Sprintf("masters go first, and %s has not arrived", o.Name)
		}
	}
	return ""
}

// exceeds keeps workers to the number that the target allows.
func (t turn) exceeds() string {
	if t.m.Master {
		return ""
	}
	workers, away := 0, 0
	for _, o := range t.Machines {
		if !o.Master {
			workers++
			if o != t.m && t.away(o) {
				away++
			}
		}
	}
	if away < t.State.Target.MaxUnavailable.of(workers) {
		return ""
	}
	return fmt.Sprintf("%d of %d workers are away, and no more may be at once", away, workers)
}

// queue returns the machines in the order of their turns. Each processor has its canary, and canaries come first. They
// are workers if there are any, for those vote on nothing.
func (s *Site) queue() []*Machine {
	proved := map[string]bool{}
	rank := func(m *Machine) (rank int) {
		image, _ := s.State.Target.On(m.Platform)
		if _, known := proved[image.Digest]; !known {
			proved[image.Digest] = s.proved(image.Digest, "")
		}
		canary := !s.State.Undo && !proved[image.Digest]
		if !canary {
			rank += 8
		}
		if !s.State.Target.First.picks(m) {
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
