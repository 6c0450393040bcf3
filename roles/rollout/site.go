package rollout

import (
	"cmp"
	"time"
)

// Site is all that is known to whoever plans: the decisions, what the machines say of themselves, and the time.
type Site struct {
	State    State
	Machines []*Machine
	// Coordinator is the ID of the coordinator. It restarts after the other masters, so that its office changes hands
	// once and not with each of them.
	Coordinator string
	// Busy says in a sentence why nobody may restart now, such as that a master is being replaced; "" if nothing speaks
	// against it.
	Busy string
	// Configuration is the ID of the revision that all nodes are to take, or empty.
	Configuration string
	// Watch is the coordinator's measure of time.
	Watch Watch
	// Now is the wall clock's time. Only windows and the ends of holds ask for it.
	Now time.Time

	voters masters // see masters
}

// Machine is a member of the site. What it says of itself is its last word, also while it is off.
type Machine struct {
	ID, Name string
	Master   bool
	// Untrusted is set for a worker that has shown nothing but the site's token. It can halt a rollout, but it cannot
	// roll back the other nodes.
	Untrusted bool
	Labels    map[string]string
	// Model is its hardware's: an image may be bad on one and good on the others. Platform is its processor's, as in
	// Image.Platforms.
	Model, Platform string

	// Alive is the verdict of gossip.
	Alive bool
	// Well is for how long the machine has done what its role asks of it, on an image that proved good, by its own
	// clock: a new coordinator does not begin to count again (history S38). It is 0 while the machine is not well.
	Well time.Duration
	// Back is the fence of the lease from which it has returned. A holder that lost power before it tried the image of
	// its lease tries it now, and has not returned.
	Back uint64

	// Wish is the restart that it asks for.
	Wish Wish
	// Serves says that its API server answers, also while the machine is not well.
	Serves bool
	// Joins says that it takes a lost master's place now, which is done once it is well. Leaves says that it is on its
	// way out of the site: nobody waits for it.
	Joins, Leaves bool

	// Runs is the image that it runs, Before the good one in its other slot. A machine that keeps its own system has an
	// image without a digest, and of that K3s's version alone.
	Runs, Before Image
	// Configuration is the revision of the site's configuration that the machine has, "" for another text.
	Configuration string
	// Staged is the digest of the image that lies beside them, whole and not armed.
	Staged string
	// Refused is the digest of an image that it found bad. FellBack is why it went back from one, in its own
	// words.
	Refused, FellBack string
	// Old says that it runs something older than the target can follow on. Target.Via comes first.
	Old bool
	// Problem is what it says about a step that does not go on: a full disk, a registry out of reach, a pod
	// that may not be evicted.
	Problem string
	// Ill is what it says about not being well, which need not keep it from its step: who has no API server fetches an
	// image all the same.
	Ill string
}

func (s *Site) masters() masters {
	if s.voters == nil {
		for _, m := range s.Machines {
			if m.Master {
				s.voters = append(s.voters, m)
			}
		}
	}
	return s.voters
}

// lacks tells whether a machine has to fetch an image before it can restart into it.
func (m *Machine) lacks(image Image) bool {
	return m.Staged != image.Digest && m.Before.Digest != image.Digest
}

// why says why a machine is not well.
func (m *Machine) why() string { return cmp.Or(m.Ill, m.Problem, "`muster why` there tells more") }

func (s *Site) machine(id string) *Machine {
	for _, m := range s.Machines {
		if m.ID == id {
			return m
		}
	}
	return nil
}

// Name is how people call a machine. One that is no member any more has only its ID.
func (s *Site) Name(id string) string {
	if m := s.machine(id); m != nil {
		return m.Name
	}
	return id
}

// held tells whether a hold lasts. The one of "" is the site's.
func (s *Site) held(id string) (Held, bool) {
	hold, has := s.State.Holds[id]
	return hold, has && (hold.Until.IsZero() || s.Now.Before(hold.Until))
}

// away tells whether the site has to do without a machine because of a rollout: it restarts, or it did and is ill
// now. The site no longer waits for one that is held. A machine that is ill on an older image does not count: the
// target may be its cure.
func (s *Site) away(m *Machine) bool {
	if _, restarts := s.State.Leases[m.ID]; !restarts {
		ill := m.Alive && m.Well == 0 && s.State.Target.Is(m.Runs.Digest)
		if !ill || s.State.Undo {
			return false
		}
	}
	_, held := s.held(m.ID)
	return !held
}

// proved tells whether an image does well on a machine that somebody let restart into it, or on one of a model.
func (s *Site) proved(digest, model string) bool {
	for _, m := range s.Machines {
		if m.Runs.Digest == digest && m.Alive && m.Well > 0 && (model == "" || m.Model == model) {
			if _, restarts := s.State.Leases[m.ID]; !restarts {
				return true
			}
		}
	}
	return false
}
