package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// Wish is a restart that a machine asks for by itself, beside any rollout: a person asked for it there, its site has
// another configuration, or K3s on a master has settings, a token or certificates that it reads only when it starts. One
// machine of the site has its turn for a wish at a time, and no rollout begins meanwhile.
type Wish struct {
	Kind Kind `json:"kind,omitempty"` // "" for none
	// Image is the digest of what the restart tries, or the revision of a configuration; "" for the image that runs. Force
	// tries it although another machine did not stay with it.
	Image string `json:"image,omitempty"`
	Force bool   `json:"force,omitempty"`
}

// Validated returns the wish as the coordinator may copy it into a lease, or the zero value if it is of no known kind.
func (w Wish) Validated() Wish {
	switch w.Kind {
	case ForRestart, ForConfiguration:
		w.Image = Truncate(w.Image, MaxDigest)
		return w
	case ForK3s:
		return Wish{Kind: ForK3s}
	}
	return Wish{}
}

// IsOfWish tells whether a decision is about a restart that a machine asked for, and not about the rollout.
func (s State) IsOfWish(d Decision) bool {
	switch d := d.(type) {
	case Grant:
		return d.Kind != ForTarget
	case End:
		return s.Leases[d.ID].Kind != ForTarget
	case Fail, Retry:
		return true
	}
	return false
}

// wished returns who has its turn because it asked for it, if anybody does.
func (s *Site) wished() (id string, lease Lease, has bool) {
	for _, id := range slices.Sorted(maps.Keys(s.State.Leases)) {
		if lease := s.State.Leases[id]; lease.Kind != ForTarget {
			return id, lease, true
		}
	}
	return "", Lease{}, false
}

// wishFirst says that a rollout waits for such a machine, "" if it need not.
func (s *Site) wishFirst() string {
	id, lease, has := s.wished()
	name := s.Name(id)
	switch {
	case !has:
		return ""
	case lease.Kind == ForK3s:
		return fmt.Sprintf("K3s on %s restarts first", name)
	}
	why := name + " restarts first, as somebody asked"
	if lease.Kind == ForConfiguration {
		why = name + " tries a configuration first (`muster config status`)"
	}
	if m := s.machine(id); lease.Begun && (m == nil || !m.Alive) {
		why += fmt.Sprintf("; if it never will be back, `muster node remove %s --yes` lets the others go on", name)
	}
	return why
}

// followWish ends the turn of a machine that is well again, or that can no longer be spared before it begins.
func (p *planner) followWish(id string, lease Lease) {
	m := p.machine(id)
	switch tried := lease.Image.Digest; {
	case m == nil || m.Leaves:
	case !lease.Begun:
		same := m.Wish.Kind == lease.Kind && m.Wish.Image == tried
		if m.Alive && same && p.lasts(m) < beginWithin && p.wishObjection(m) == "" {
			return
		}
	case m.Back != lease.Fence && !p.goOnWithout(m, lease):
		return
	case tried != "" && (m.has(lease.Kind) != tried || m.Back != lease.Fence):
		p.recordFailure(m, Failure{Kind: lease.Kind, Digest: tried, On: id})
	case tried != "":
		// It was not the image's fault. A worker's success cancels only its own failure.
		if f := p.State.Failure(lease.Kind, tried); f.On != "" && (f.On == id || m.Master) {
			p.decide(Retry{f})
		}
	}
	p.decide(End{id})
}

// recordFailure keeps other nodes from trying what failed. It never replaces another node's failure that still applies.
func (p *planner) recordFailure(m *Machine, f Failure) {
	if f.Kind == ForConfiguration && f.Digest != p.Configuration {
		return // no other node is about to try it
	}
	if f.Kind != ForConfiguration && !m.mayAdd(len(p.State.Failures), maxFailures) {
		return
	}
	if earlier := p.State.Failure(f.Kind, f.Digest); earlier.On == "" || p.came(earlier) {
		p.decide(Fail{f})
	}
}

// has returns what a machine runs of that which turns of a kind try.
func (m *Machine) has(kind Kind) string {
	if kind == ForConfiguration {
		return m.Configuration
	}
	return m.Runs.Digest
}

// goOnWithout tells whether the others wait no longer for a machine that is away. For a machine they do: whoever
// restarts next might not come back either. But a K3s that does not come up again ends its turn, for its machine was
// not told to restart: were it lost, its place could not be given on. And a worker's machine keeps no master from new
// certificates and tokens. In neither case do two masters go down: no other one is spared while the first is not well.
func (p *planner) goOnWithout(m *Machine, lease Lease) bool {
	return p.lasts(m) >= spareWithin && (lease.Kind == ForK3s || lease.Kind == ForConfiguration || !m.Master &&
		slices.ContainsFunc(p.Machines, func(o *Machine) bool {
			return o.Wish.Kind == ForK3s && o.Master && o.Alive && !o.Leaves && p.wishObjection(o) == ""
		}))
}

// grantWish gives the first machine its turn that asks for one and can be spared.
func (p *planner) grantWish() {
	if _, _, taken := p.wished(); taken {
		return
	}
	var waiting []*Machine
	for _, m := range p.Machines {
		if _, moves := p.State.Leases[m.ID]; m.Wish.Kind != "" && m.Alive && !m.Leaves && !moves {
			waiting = append(waiting, m)
		}
	}
	// Masters first: a kubelet must not be newer than the API server (Kubernetes, version skew policy). A configuration is
	// tried by workers first, as the site does without one of them more easily. Who makes no use of its turn goes last:
	// behind a master whose disk is full everybody would wait.
	rank := func(m *Machine) int {
		switch {
		case p.Watch[m.ID].idle:
			return 6
		case m.Wish.Kind == ForConfiguration && m.ID == p.Coordinator:
			return 5
		case m.Wish.Kind == ForConfiguration && m.Master:
			return 4
		case m.Wish.Kind == ForConfiguration:
			return 3
		case m.Wish.Kind == ForK3s && m.Well == 0:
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
		if p.wishObjection(m) == "" {
			p.decide(Grant{ID: m.ID, Image: Image{Digest: m.Wish.Image}, Kind: m.Wish.Kind})
			return
		}
	}
}

// wishObjection says why a machine that asks for a restart cannot be spared now, whoever has a turn for a wish; "" if it
// can.
func (s *Site) wishObjection(m *Machine) string {
	failed := s.State.Failure(m.Wish.Kind, m.Wish.Image)
	switch joins := m.Wish.Kind == ForK3s && m.Joins; { // with a wrong setting it would never be done
	case joins:
	case s.Busy != "":
		return s.Busy
	case s.masterMoves() != nil:
		return s.masterMoves().Name + " has its turn in the rollout, and nobody else goes meanwhile (`muster rollout status`)"
	}
	switch {
	case failed.On == "" || m.Wish.Force || s.came(failed):
	case m.Wish.Kind == ForConfiguration:
		return fmt.Sprintf("%s took the same configuration and did not stay with it: `muster config status` says why", s.Name(failed.On))
	default:
		return fmt.Sprintf("%s restarted into the same image and did not stay with it: look there why; `muster reboot --force` tries it here",
			s.Name(failed.On))
	}
	if !m.Master {
		return ""
	}
	for _, o := range s.masters() {
		// K3s may serve with a setting that keeps the Node from being Ready. Masters that all have it, and its
		// correction, would wait for each other for ever. So would those that a configuration has made ill.
		corrected := o.Serves && (m.Wish.Kind == ForK3s && o.Wish.Kind == ForK3s ||
			m.Wish.Kind == ForConfiguration && m.Well == 0)
		if o != m && !(o.Alive && (o.Well > 0 || corrected)) {
			return o.Name + ", another master, is not well"
		}
	}
	return ""
}

// masterMoves returns a master that has its turn in the rollout, nil if none does.
func (s *Site) masterMoves() *Machine {
	for _, m := range s.masters() {
		if lease, has := s.State.Leases[m.ID]; has && lease.Kind == ForTarget {
			return m
		}
	}
	return nil
}

// came tells whether a machine has what it did not stay with after all, and is well: it was only late.
func (s *Site) came(f Failure) bool {
	m := s.machine(f.On)
	return m != nil && m.Alive && m.Well > 0 && m.has(f.Kind) == f.Digest
}

// Why says what a machine waits for that asks for a restart, "" if only for the coordinator.
func Why(s Site, id string) string {
	m := s.machine(id)
	if m == nil {
		return ""
	}
	holder, lease, has := s.wished()
	if !has || holder == id {
		return s.wishObjection(m)
	}
	name, h := s.Name(holder), s.machine(holder)
	switch {
	case lease.Kind == ForConfiguration && (!lease.Begun || h != nil && h.Alive):
		return name + " tries a configuration first"
	case !lease.Begun && lease.Kind == ForK3s:
		return "K3s on " + name + " restarts first"
	case !lease.Begun:
		return name + " restarts first"
	case lease.Kind == ForK3s:
		return fmt.Sprintf("K3s on %s restarts and is not well yet: `muster why` there tells more", name)
	case h != nil && h.Alive && h.Wish.Kind != "":
		return name + " restarts now"
	case h != nil && h.Alive:
		return fmt.Sprintf("%s has restarted and is not well yet: `muster why` there tells more; `muster node remove %s --yes` lets the others go on", name, name)
	}
	return fmt.Sprintf("%s restarts and is not back; if it never will be, `muster node remove %s --yes` lets the others go on",
		name, name)
}
