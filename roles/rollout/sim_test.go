package rollout

import (
	"fmt"
	"slices"
	"time"
)

// simulation is a site in virtual time, one minute after another. The planner is the real one; the ledger, gossip
// and the machines are models. A machine takes 5 minutes to fetch an image, and 4 to let its pods leave, to restart
// and to be well again.
type simulation struct {
	Site
	boxes  []*box
	lapsed time.Duration
	// registry says that images can be fetched.
	registry bool
	// bad are images and the models that do not do with them.
	bad map[string][]string
	// unfit are images that machines of these models refuse before their turn.
	unfit map[string][]string
	// With the configurations in spoilt no machine gets well.
	spoilt map[string]bool
	// onCommit is called with every decision, before it is applied.
	onCommit func(Decision)
}

// box is a machine, with what others do not know of it.
type box struct {
	*Machine
	off, cut bool
	boots    int // minutes until it is up
	heals    int // minutes until it is well, or gives up its image
	works    int // minutes that it has spent on its step
	step     Step
	// tried is the fence of the lease under which it restarted. It is gone from when it commits to
	// until it is well again.
	tried uint64
	gone  bool
	// trial says that its image has not been good yet.
	trial bool
	// kept is the configuration that it goes back to, refuses the one that it went back from.
	kept, refuses string
	// ill says that it alone is not Ready on its next image, stuck that its pods do not leave.
	ill, stuck bool
}

const (
	fetchMinutes, drainMinutes, bootMinutes, healMinutes = 5, 1, 1, 2
	trialMinutes                                         = 10
)

func newSimulation(masters, workers int, runs Image) *simulation {
	s := &simulation{registry: true, bad: map[string][]string{}, unfit: map[string][]string{}, spoilt: map[string]bool{}, onCommit: func(Decision) {}}
	s.Now, s.Watch = time.Date(2026, 12, 21, 8, 0, 0, 0, time.UTC), Watch{}
	for i := range masters {
		s.add(fmt.Sprintf("m%d", i+1), true, runs)
	}
	for i := range workers {
		s.add(fmt.Sprintf("w%d", i+1), false, runs)
	}
	s.Coordinator = "m1"
	return s
}

func (s *simulation) add(name string, master bool, runs Image) *box {
	runs, _ = runs.On("amd64")
	b := &box{Machine: &Machine{
		ID: name, Name: name, Master: master, Model: "nuc", Platform: "amd64", Alive: true, Well: 24 * time.Hour, Runs: runs,
	}}
	s.boxes, s.Machines, s.voters = append(s.boxes, b), append(s.Machines, b.Machine), nil
	return b
}

func (s *simulation) box(name string) *box {
	if i := slices.IndexFunc(s.boxes, func(b *box) bool { return b.Name == name }); i >= 0 {
		return s.boxes[i]
	}
	return nil
}

func (s *simulation) remove(name string) {
	s.voters = nil
	s.boxes = slices.DeleteFunc(s.boxes, func(b *box) bool { return b.Name == name })
	s.Machines = slices.DeleteFunc(s.Machines, func(m *Machine) bool { return m.Name == name })
}

// commit is the ledger.
func (s *simulation) commit(decisions ...Decision) {
	for _, d := range decisions {
		s.onCommit(d)
		s.State = Apply(s.State, d)
	}
}

// quorum tells whether anything can be decided.
func (s *simulation) quorum() bool {
	masters, there := 0, 0
	for _, b := range s.boxes {
		if b.Master {
			masters++
			if b.Alive {
				there++
			}
		}
	}
	return there > masters/2
}

// minute passes.
func (s *simulation) minute() {
	s.Now, s.lapsed = s.Now.Add(time.Minute), s.lapsed+time.Minute
	for _, b := range s.boxes {
		s.live(b)
		b.Alive = !b.off && !b.cut && b.boots == 0
	}
	s.coordinate(time.Minute)
}

func (s *simulation) coordinate(elapsed time.Duration) {
	if !s.quorum() {
		return
	}
	if c := s.box(s.Coordinator); c == nil || !c.Alive {
		for _, b := range s.boxes {
			if b.Master && b.Alive {
				s.Coordinator, s.Watch = b.ID, Watch{}
				break
			}
		}
	}
	s.Watch.Pass(s.Site, elapsed)
	s.commit(Next(s.Site)...)
}

// live is a minute of a machine.
func (s *simulation) live(b *box) {
	if b.off {
		return
	}
	if b.boots > 0 {
		if b.boots--; b.boots > 0 {
			return
		}
	}
	s.heal(b)
	if b.cut || !s.quorum() {
		return // it follows no decisions
	}
	if free := b.Wish.Kind == "" || b.Wish.Kind == ForConfiguration; free {
		b.Wish = Wish{}
		if b.Configuration != s.Configuration && b.refuses != s.Configuration {
			b.Wish = Wish{Kind: ForConfiguration, Image: s.Configuration}
		}
	}
	if lease, has := s.State.Leases[b.ID]; has && lease.Kind != ForTarget {
		s.grantWish(b, lease)
		return
	}
	step, image := s.Site.step(b.Machine)
	if step != b.step {
		b.step, b.works, b.Problem = step, 0, ""
	}
	b.works++
	switch lease := s.State.Leases[b.ID]; {
	case step == Staging && !s.registry:
		b.Problem, b.works = "the registry does not answer", 0
	case step == Draining && b.stuck:
		b.Problem = "a PodDisruptionBudget keeps its pods"
	case step == Staging && b.works >= fetchMinutes && slices.Contains(s.unfit[image.Digest], b.Model):
		b.Refused, b.Problem = image.Digest, "image cannot be booted: /bin/sh: is missing"
	case step == Staging && b.works >= fetchMinutes:
		b.Staged = image.Digest
	case step == CatchingUp && b.works >= fetchMinutes:
		b.restart(image)
	case step == Draining && b.works >= drainMinutes:
		s.commit(Begin{b.ID, lease.Fence})
		b.gone = true
	case step == Restarting && b.tried != lease.Fence: // it may have lost power before it could
		b.tried = lease.Fence
		b.restart(image)
	}
}

// grantWish is a minute of a machine that has its turn because it asked for it.
func (s *simulation) grantWish(b *box, lease Lease) {
	switch {
	case !lease.Begun && b.Wish.Kind == lease.Kind && b.Wish.Image == lease.Image.Digest && !b.stuck:
		s.commit(Begin{b.ID, lease.Fence})
		b.gone = true
	case lease.Begun && b.tried != lease.Fence:
		b.tried, b.Wish = lease.Fence, Wish{}
		if lease.Kind == ForConfiguration && b.Configuration != lease.Image.Digest {
			b.kept, b.Configuration = b.Configuration, lease.Image.Digest
		}
		if lease.Kind != ForK3s {
			b.boot()
		} else {
			b.Well, b.heals = 0, healMinutes
		}
	}
}

// restart arms an image and boots it.
func (b *box) restart(image Image) {
	if image.Digest != b.Runs.Digest {
		b.trial = image.Digest != b.Before.Digest
		b.Before, b.Runs = b.Runs, image
	}
	b.Staged, b.Old = "", false
	b.boot()
}

func (b *box) boot() { b.Well, b.Alive, b.boots, b.heals = 0, false, bootMinutes, healMinutes }

// heal brings a machine that is up to its verdict about the image.
func (s *simulation) heal(b *box) {
	bad := b.trial && slices.Contains(s.bad[b.Runs.Digest], b.Model)
	switch {
	case b.Well > 0:
		b.Well += time.Minute
	case s.misfits(b.Machine):
	case s.spoilt[b.Configuration]:
		if b.heals--; b.heals <= 0 {
			b.refuses, b.Configuration = b.Configuration, b.kept
			b.boot()
		}
	case bad || b.trial && b.ill:
		if b.heals--; b.heals <= healMinutes-trialMinutes {
			if bad {
				b.Refused, b.FellBack = b.Runs.Digest, "its K3s did not run for 10m0s"
			}
			b.Runs, b.Before, b.trial, b.ill = b.Before, Image{}, false, false
			b.boot()
		}
	default:
		if b.heals--; b.heals <= 0 {
			b.Well, b.trial = time.Minute, false
			if lease, has := s.State.Leases[b.ID]; lease.Begun && lease.Fence == b.tried {
				b.Back, b.gone = lease.Fence, false
			} else if !has { // the others went on without it
				b.gone = false
			}
		}
	}
}
