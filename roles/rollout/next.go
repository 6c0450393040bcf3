package rollout

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

const (
	// stageWithin is how long the others wait for a worker that fetches the image.
	stageWithin = time.Hour
	// beginWithin is how long a machine that may restart has to begin: its pods leave within two minutes. One whose
	// disk is full never hears that it may.
	beginWithin = 10 * time.Minute
	// idleFor is for how long others go before a machine that made no use of its turn.
	idleFor = time.Hour
	// backWithin is how long a restart may take: two tries of 10 minutes (upgrade.tries,
	// upgrade.health_deadline), and the way back.
	backWithin = 30 * time.Minute
	// spareWithin is how long others wait for a restart that somebody asked for, where they can go on without that
	// machine: longer than a new image is on trial (upgrade.health_deadline, 10 minutes).
	spareWithin = 15 * time.Minute
)

// Next returns what the coordinator should decide now. It depends on nothing but its input, does not change it, and has
// no decisions left once those that it returned are applied.
func Next(s Site) []Decision {
	p := &planner{Site: s}
	p.letGo()
	// A decision may speak against a turn that was granted before: a machine that falls back stops those that have not
	// begun. So go round until there is nothing left to decide.
	for before := -1; before < len(p.decisions); {
		before = len(p.decisions)
		for _, id := range slices.Sorted(maps.Keys(p.State.Leases)) {
			if lease := p.State.Leases[id]; lease.Kind == ForTarget {
				p.follow(id, lease)
			} else {
				p.followWish(id, lease)
			}
		}
		p.grantWish()
		p.stage()
		p.grant()
	}
	return p.decisions
}

// planner is one run of Next. Each decision is applied as it is made, so that later ones build on it.
type planner struct {
	Site
	decisions []Decision
}

func (p *planner) decide(d Decision) {
	p.decisions = append(p.decisions, d)
	p.State = Apply(p.State, d)
}

// halt stops the rollout because of a node.
func (p *planner) halt(by *Machine, format string, args ...any) {
	secondCause := p.State.HaltedBy != "" && p.State.HaltedBy != by.ID
	if p.State.Halted == "" || secondCause {
		p.decide(Halt{Reason: fmt.Sprintf(format, args...), By: by.ID})
	}
}

// hold keeps a node on its image. If the record has no room for that, it pauses the rollout: the node would otherwise
// get one lease after another.
func (p *planner) hold(m *Machine, held Held) {
	hold := Hold{m.ID, held}
	if Apply(p.State, hold).holdsSize() > maxHolds {
		hold = Hold{Held: Held{Reason: "too many nodes are held. Resume or remove some, then run `muster rollout resume`"}}
	}
	p.decide(hold)
}

// quarantine keeps an image from the nodes of m's model.
func (p *planner) quarantine(m *Machine, image Image, reason string) {
	if m.mayAdd(len(p.State.Quarantine), maxQuarantine) {
		p.decide(Quarantine{Misfit{image.Digest, m.Model, reason, m.ID}})
	}
}

// letGo deletes what removed nodes have caused, and holds that expired a day ago: a clock may be wrong. The site's hold
// stays, because resuming it also ends a halt.
func (p *planner) letGo() {
	causes := append(slices.Collect(maps.Keys(p.State.Holds)), p.State.HaltedBy)
	for _, f := range p.State.Failures {
		causes = append(causes, f.On)
	}
	for _, m := range p.State.Quarantine {
		causes = append(causes, m.On)
	}
	slices.Sort(causes)
	for _, id := range slices.Compact(causes) {
		until := p.State.Holds[id].Until
		switch {
		case id == "":
		case p.machine(id) == nil:
			p.decide(Forget{id})
		case !until.IsZero() && p.Now.Sub(until) >= 24*time.Hour:
			p.decide(Resume{id})
		}
	}
}

// follow ends the lease of a machine whose turn is over: it has come back and stays well, or it was removed.
func (p *planner) follow(id string, lease Lease) {
	m := p.machine(id)
	_, held := p.held(id)
	switch {
	case m == nil:
		p.decide(End{id})
	case !lease.Begun:
		p.followGranted(m, lease)
	case p.returned(m, lease) && m.Runs.Digest != lease.Image.Digest:
		p.fellBack(m, lease.Image)
	case p.returned(m, lease):
		if m.Well >= p.State.Target.Soak || p.State.Undo {
			p.decide(End{id})
		}
	case !held && p.lasts(m) >= backWithin:
		p.halt(m, "%s restarted into %s and is not well since: look at it. `muster node remove %s --yes` if it is lost; "+
			"`muster rollout pause %s` and `muster rollout resume` go on without it",
			m.Name, lease.Image.Version, m.Name, m.Name)
	}
}

// followGranted takes a lease back whose holder has not begun, if something came up or nothing comes of it.
func (p *planner) followGranted(m *Machine, lease Lease) {
	image, _ := p.goal(m)
	switch {
	case !m.Alive, image.Digest != lease.Image.Digest, m.lacks(image), p.objection(m, image) != "":
		p.decide(End{m.ID})
	case p.lasts(m) >= beginWithin+max(p.State.Target.DrainTimeout, 0):
		reason := fmt.Sprintf("it had its turn and did not restart within %d minutes", int(p.lasts(m).Minutes()))
		if m.Problem != "" {
			reason += ": " + m.Problem
		}
		p.decide(End{m.ID})
		p.hold(m, Held{Reason: reason, Until: p.Now.Add(idleFor)})
	}
}

// fellBack is about a machine that is well, but on another image than the one that it tried.
func (p *planner) fellBack(m *Machine, tried Image) {
	wanted, _ := p.goal(m)
	reason := fmt.Sprintf("%s did not stay with %s and runs %s", m.Name, tried.Version, m.Runs.Version)
	p.decide(End{m.ID})
	why := ": `muster state` there says why"
	if m.FellBack != "" {
		why = ". It says: " + m.FellBack
	}
	next := "`muster rollout resume` goes on"
	// Only the machine knows whether it was the image: it also falls back when it alone is not Ready (history S36).
	if m.Refused == tried.Digest {
		p.quarantine(m, tried, reason)
		next = "`muster rollout start` goes on with a mended image, `muster rollout resume` with this one on machines of other models"
	}
	switch {
	case wanted.Digest != tried.Digest: // a newer target came meanwhile
	case p.State.Undo: // or it would try again for ever
		p.hold(m, Held{Reason: reason})
	default:
		p.halt(m, "%s%s. %s, `muster rollout undo` takes back who has moved", reason, why, next)
		if p.State.Target.UndoOnFailure && !m.Untrusted {
			p.decide(Undo{})
		}
	}
}

// stage waits until the image lies everywhere. Workers that cannot have it are left out, and take their turn when they
// can. Masters are waited for, however long: a registry may be away for a weekend, and nobody be there to say go on.
func (p *planner) stage() {
	if p.State.Target.Digest == "" || p.State.Undo || p.State.Halted != "" {
		return
	}
	ready := true
	for _, m := range p.Machines {
		step, image := p.step(m)
		if step == Staging && m.Refused == image.Digest {
			p.refused(m, image)
			return
		}
		if _, serves := p.State.Target.On(m.Platform); m.Master && !serves && m.Runs.Minor > 0 && p.State.Target.Minor > m.Runs.Minor {
			p.halt(m, "%s has nothing for %s, a master with another processor (%s), and no worker may run a newer K3s than its 1.%d: "+
				"start an image for both", p.State.Target.Version, m.Name, m.Platform, m.Runs.Minor)
			return
		}
		if m.Master && step != Stays && m.Runs.Minor > 0 && image.Minor > p.newestK3s()+1 {
			p.halt(m, "%s has K3s 1.%d, and the masters run 1.%d: start an image with K3s 1.%d first",
				image.Version, image.Minor, m.Runs.Minor, m.Runs.Minor+1)
			return
		}
		ready = ready && (step != Staging || !m.Master && p.lasts(m) >= stageWithin)
	}
	if ready && !p.State.Staged {
		p.decide(Ready{})
	}
}

// refused is about a machine that has found out, before its turn, that it would not come up with an image. Others of its
// model would find the same, so nobody begins.
func (p *planner) refused(m *Machine, image Image) {
	reason := fmt.Sprintf("%s does not take %s", m.Name, image.Version)
	p.quarantine(m, image, reason)
	if m.Problem != "" {
		reason += ": " + m.Problem
	}
	p.halt(m, "%s. It has not restarted. `muster rollout start` goes on with a mended image, `muster rollout resume` with this one on machines of other models", reason)
}

// newestK3s returns the minor version of the newest K3s on a master.
func (p *planner) newestK3s() (newest int) {
	for _, m := range p.Machines {
		if m.Master {
			newest = max(newest, m.Runs.Minor)
		}
	}
	return newest
}

// grant lets all machines begin that can be spared, in their order.
func (p *planner) grant() {
	if _, open := p.State.Target.Window.opens(p.Now); !open && !p.State.Undo {
		return
	}
	for _, m := range p.queue() {
		if step, image := p.step(m); step == Waiting && p.objection(m, image) == "" {
			p.decide(Grant{ID: m.ID, Image: image})
		}
	}
}
