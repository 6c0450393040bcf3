package rollout

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// history is a simulation to which anything may happen at any time.
type history struct {
	*simulation
	images  []Image
	commits int
	max     Share
	// aside are those whom a person has told the site not to wait for.
	aside map[string]bool
	// tries are those who took the site's present configuration.
	tries map[string]bool

	looked   []Decision // by a coordinator that froze before it proposed them (history S14)
	lookedAt int
}

func newHistory(t *rapid.T) *history {
	masters, workers := rapid.SampledFrom([]int{1, 3, 5}).Draw(t, "masters"), rapid.IntRange(0, 5).Draw(t, "workers")
	h := &history{aside: map[string]bool{}, tries: map[string]bool{}, max: Share{Count: rapid.IntRange(1, 3).Draw(t, "max")}}
	for i := range 6 {
		image := Image{Digest: fmt.Sprintf("d%d", i), Version: fmt.Sprintf("v%d", i), Minor: 33 + i/2}
		served := rapid.IntRange(0, len(processors)).Draw(t, "served")
		if i == 0 && served > 0 {
			served = len(processors)
		}
		h.images = append(h.images, image.of(processors[:served]))
	}
	h.simulation = newSimulation(masters, workers, h.images[0])
	for _, b := range h.boxes {
		b.Model = rapid.SampledFrom([]string{"nuc", "pi"}).Draw(t, "model")
		b.Platform = rapid.SampledFrom(processors).Draw(t, "processor")
		b.Runs, _ = h.images[0].On(b.Platform)
	}
	h.onCommit = func(d Decision) { h.check(t, d) }
	return h
}

// processors are those of the site's machines. Some images are for the first one alone.
var processors = []string{"amd64", "arm64"}

// of is an image with one of its own for each processor, or for every machine where none is named.
func (i Image) of(processors []string) Image {
	for _, processor := range processors {
		set(&i.Platforms, processor, i.Digest+"-"+processor)
	}
	return i
}

// check holds every decision against what is true.
func (h *history) check(t *rapid.T, d Decision) {
	h.commits++
	switch d := d.(type) {
	case End:
		b, lease := h.box(d.ID), h.State.Leases[d.ID]
		if b == nil || !lease.Begun || !b.gone {
			return
		}
		spared := lease.Kind == ForK3s || lease.Kind == ForConfiguration || lease.Kind == ForRestart && !b.Master
		require.True(t, spared && h.lasts(b.Machine) >= spareWithin,
			"%s is not well since it restarted, and its lease ends", d.ID)
		h.aside[d.ID] = true
		b.gone = b.tried == lease.Fence // else it was cut off, and finds no turn when it is back
	case Hold:
		h.aside[d.ID] = true
	case Resume:
		delete(h.aside, d.ID)
	case Begin:
		h.checkBegin(t, h.box(d.ID), h.State.Leases[d.ID])
	}
}

func (h *history) checkBegin(t *rapid.T, b *box, lease Lease) {
	if lease.Kind == ForConfiguration && lease.Image.Digest == h.Configuration {
		h.tries[b.ID] = true
		require.True(t, !h.spoilt[h.Configuration] || len(h.tries) == 1, "%s takes what another machine did not stay with", b.ID)
	}
	image := lease.Image
	require.True(t, lease.Kind != ForTarget || b.Staged == image.Digest || b.Before.Digest == image.Digest,
		"%s restarts into an image that it does not have", b.ID)
	for _, bad := range h.State.Quarantine {
		require.False(t, bad.Digest == image.Digest && bad.Model == b.Model, "%s tries what is in quarantine", b.ID)
	}
	workers, away := 0, 0
	for _, o := range h.boxes {
		require.False(t, o != b && o.gone && o.Master && b.Master, "%s restarts while %s, another master, is away", b.ID,
			o.ID)
		if !o.Master {
			workers++
			if o.gone && !h.aside[o.ID] {
				away++
			}
		}
	}
	if !b.Master && lease.Kind == ForTarget {
		require.Less(t, away, h.max.of(workers), "%s is one too many", b.ID)
	}
}

// pass is some time, with what must hold at each of its minutes.
func (h *history) pass(t *rapid.T, minutes int) {
	for range minutes {
		h.minute()
		if more := h.again(); len(more) > 0 {
			t.Fatalf("the plan is carried out, and not done: %+v", more)
		}
		h.checkVersions(t)
	}
	for _, p := range Look(h.Site).Machines {
		arrived := h.State.Target.Digest == "" || h.State.Target.Is(p.Image.Digest)
		require.True(t, p.Reason != "" || p.Step == Staging || p.Step == Draining || arrived, "%+v says nothing", p)
	}
}

func (h *history) again() []Decision {
	if !h.quorum() {
		return nil
	}
	return Next(h.Site)
}

// checkVersions is Kubernetes' version skew policy, of all whose K3s serves.
func (h *history) checkVersions(t *rapid.T) {
	for _, a := range h.boxes {
		for _, b := range h.boxes {
			if !a.Master || a.Well == 0 || b.Well == 0 {
				continue
			}
			newest := a.Runs.Minor
			if b.Master {
				newest++
			}
			if b.Runs.Minor > newest {
				t.Fatalf("K3s 1.%d on %s is too new for %s", b.Runs.Minor, b.ID, a.ID)
			}
		}
	}
}

func (h *history) pick(t *rapid.T, fit func(*box) bool) *box {
	var fitting []string
	for _, b := range h.boxes {
		if fit(b) {
			fitting = append(fitting, b.ID)
		}
	}
	if len(fitting) == 0 {
		t.Skip("nobody")
	}
	return h.box(rapid.SampledFrom(fitting).Draw(t, "who"))
}

// start is an operator. Of two at once the ledger refuses the later one, who looks again: so it is one after the other.
func (h *history) start(t *rapid.T) {
	h.commit(Start{Target: Target{
		Image: rapid.SampledFrom(h.images).Draw(t, "image"), MaxUnavailable: h.max,
		UndoOnFailure: rapid.Bool().Draw(t, "undo on failure"),
		Soak:          time.Duration(rapid.IntRange(0, 20).Draw(t, "soak")) * time.Minute,
	}, Revision: fmt.Sprint(h.commits)})
}

func (h *history) turnBad(t *rapid.T) {
	image, _ := rapid.SampledFrom(h.images[1:]).Draw(t, "image").On(rapid.SampledFrom(processors).Draw(t, "processor"))
	h.bad[image.Digest] = []string{rapid.SampledFrom([]string{"nuc", "pi"}).Draw(t, "model")}
}

func (h *history) freeze(*rapid.T) { h.looked, h.lookedAt = h.again(), h.commits }

func (h *history) thaw(*rapid.T) {
	if h.quorum() && h.lookedAt == h.commits { // else compare-and-set refuses it
		h.commit(h.looked...)
	}
	h.looked = nil
}

func (h *history) losePower(t *rapid.T) {
	b := h.pick(t, func(b *box) bool { return !b.off })
	b.off, b.Alive, b.Well, b.boots, b.Wish = true, false, 0, bootMinutes, Wish{}
}

// ask is a person at a machine.
func (h *history) ask(t *rapid.T) {
	b := h.pick(t, func(b *box) bool { return !b.off && b.boots == 0 && b.Wish.Kind != ForK3s })
	b.Wish = Wish{Kind: ForRestart}
}

// reconfigure is a person, a new token or the calendar: K3s of a master, or of all, has something old.
func (h *history) reconfigure(t *rapid.T) {
	serves := func(b *box) bool { return b.Master && b.Well > 0 }
	one, all := h.pick(t, serves), rapid.Bool().Draw(t, "all masters")
	for _, b := range h.boxes {
		if b == one || all && serves(b) {
			b.Wish = Wish{Kind: ForK3s}
		}
	}
}

// configure is an admin who gives the site another configuration, good or bad.
func (h *history) configure(t *rapid.T) {
	h.Configuration = fmt.Sprint("configuration ", h.commits)
	h.spoilt[h.Configuration] = rapid.Bool().Draw(t, "bad")
	h.tries = map[string]bool{}
}

func (h *history) changeMind(t *rapid.T) {
	h.pick(t, func(b *box) bool { return b.Wish.Kind != "" }).Wish = Wish{}
}

func (h *history) powerOn(t *rapid.T) { h.turnOn(h.pick(t, func(b *box) bool { return b.off })) }

func (h *history) turnOn(b *box) { b.off, b.heals = false, healMinutes }

func (h *history) cutOff(t *rapid.T) {
	b := h.pick(t, func(b *box) bool { return !b.cut })
	b.cut, b.Alive = true, false
}

func (h *history) rejoin(t *rapid.T) { h.pick(t, func(b *box) bool { return b.cut }).cut = false }

func (h *history) fallIll(t *rapid.T) { h.pick(t, func(b *box) bool { return true }).ill = true }

func (h *history) burn(t *rapid.T) {
	gone := h.pick(t, func(b *box) bool { return b.off && !b.Master }).ID
	delete(h.tries, gone) // nobody can tell any more what it was lost by
	h.remove(gone)
}

func (h *history) pause(t *rapid.T) {
	h.commit(Hold{h.pick(t, func(*box) bool { return true }).ID, Held{Reason: "somebody works on it"}})
}

func (h *history) resume(t *rapid.T) {
	id := rapid.SampledFrom([]string{"", "", h.boxes[0].ID, h.boxes[len(h.boxes)-1].ID}).Draw(t, "whom")
	if id == "" || !h.box(id).gone {
		h.commit(Resume{id})
	}
}

// TestNobodyIsAwayThatTheSiteCannotSpare is a rollout under everything that may happen between two of its steps.
func TestNobodyIsAwayThatTheSiteCannotSpare(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h := newHistory(t)
		some := func(t *rapid.T) { h.pass(t, rapid.IntRange(1, 30).Draw(t, "minutes")) }
		t.Repeat(map[string]func(*rapid.T){
			"time": some, "more time": some, "much time": func(t *rapid.T) { h.pass(t, 90) },
			"start": h.start, "turn bad": h.turnBad, "fall ill": h.fallIll, "freeze": h.freeze, "thaw": h.thaw,
			"lose power": h.losePower, "power on": h.powerOn, "cut off": h.cutOff, "rejoin": h.rejoin, "burn": h.burn,
			"pause": h.pause, "resume": h.resume, "undo": func(*rapid.T) { h.commit(Undo{}) },
			"ask": h.ask, "reconfigure": h.reconfigure, "configure": h.configure, "change mind": h.changeMind,
			"coordinator": func(t *rapid.T) {
				h.Coordinator, h.Watch = h.pick(t, func(b *box) bool { return b.Master }).ID, Watch{}
			},
		})
		h.settle(t)
	})
}

// settle mends everything and starts a good image. Every machine that lives ends on it.
func (h *history) settle(t *rapid.T) {
	for _, b := range h.boxes {
		b.cut, b.ill = false, false
		if b.off {
			h.turnOn(b)
		}
	}
	clear(h.bad)
	h.Configuration, h.tries = "the last", map[string]bool{}
	h.pass(t, 60) // whoever is away comes back
	newest := 0
	for _, b := range h.boxes {
		newest = max(newest, b.Runs.Minor)
		h.commit(Resume{b.ID})
	}
	good := Image{Digest: "good", Version: "good", Minor: newest}.of(processors)
	h.commit(Resume{}, Start{Target: Target{Image: good, MaxUnavailable: h.max}, Revision: "the last"})
	for range 4 * len(h.boxes) {
		if h.pass(t, 10); Look(h.Site).Phase == PhaseDone {
			break
		}
	}
	report := Look(h.Site)
	for i, b := range h.boxes {
		require.True(t, good.Is(b.Runs.Digest), "%s: %+v", b.ID, report.Machines[i])
		require.Equal(t, "the last", b.Configuration, "%s: %s", b.ID, Why(h.Site, b.ID))
		require.Empty(t, b.Wish, "%s never had its turn: %s", b.ID, Why(h.Site, b.ID))
	}
	require.Empty(t, h.State.Leases)
}
