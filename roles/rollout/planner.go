package rollout

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

const (
	// stagingTimeout is how long the others wait for a worker that fetches the image.
	stagingTimeout = time.Hour
	// beginTimeout is how long a machine that may restart has to begin: its pods leave within two minutes. One whose
	// disk is full never hears that it may.
	beginTimeout = 10 * time.Minute
	// idleHoldDuration is for how long others go before a machine that made no use of its turn.
	idleHoldDuration = time.Hour
	// restartTimeout is how long a restart may take: two tries of 10 minutes (upgrade.tries,
	// upgrade.health_deadline), and the way back.
	restartTimeout = 30 * time.Minute
	// requestedRestartTimeout is how long others wait for a restart that somebody asked for, where they can go on without that
	// machine: longer than a new image is on trial (upgrade.health_deadline, 10 minutes).
	requestedRestartTimeout = 15 * time.Minute
)

// Next returns what the coordinator should decide now. It depends on nothing but its input, does not change it, and has
// no decisions left once those that it returned are applied.
func Next(s Site) []Decision {
	p := &planner{Site: s}
	p.collectGarbage()
	// A decision may speak against a turn that was granted before: a machine that falls back stops those that have not
	// begun. So go round until there is nothing left to decide.
	for before := -1; before < len(p.decisions); {
		before = len(p.decisions)
		for _, id := range slices.Sorted(maps.Keys(p.State.Leases)) {
			if lease := p.State.Leases[id]; lease.Kind == KindUpgrade {
				p.superviseLease(id, lease)
			} else {
				p.superviseRequestedLease(id, lease)
			}
		}
		p.grantRequest()
		p.planStaging()
		p.grantLeases()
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
	if p.State.HaltReason == "" || secondCause {
		p.decide(Halt{Reason: fmt.Sprintf(format, args...), By: by.ID})
	}
}

// hold keeps a node on its image. If the record has no room for that, it pauses the rollout: the node would otherwise
// get one lease after another.
func (p *planner) hold(m *Machine, held HoldInfo) {
	hold := Hold{m.ID, held}
	if Apply(p.State, hold).holdsSize() > maxHoldsSize {
		hold = Hold{HoldInfo: HoldInfo{Reason: "too many nodes are held. Resume or remove some, then run `muster rollout resume`"}}
	}
	p.decide(hold)
}

// quarantine keeps an image from the nodes of m's model.
func (p *planner) quarantine(m *Machine, image Image, reason string) {
	if m.canAddEntry(len(p.State.Quarantine), maxQuarantine) {
		p.decide(Quarantine{QuarantineEntry{image.Digest, m.Model, reason, m.ID}})
	}
}

// collectGarbage deletes what removed nodes have caused, and holds that expired a day ago: a clock may be wrong. The site's hold
// stays, because resuming it also ends a halt.
func (p *planner) collectGarbage() {
	causes := append(slices.Collect(maps.Keys(p.State.Holds)), p.State.HaltedBy)
	for _, f := range p.State.Failures {
		causes = append(causes, f.Node)
	}
	for _, m := range p.State.Quarantine {
		causes = append(causes, m.Node)
	}
	slices.Sort(causes)
	for _, id := range slices.Compact(causes) {
		until := p.State.Holds[id].Until
		switch {
		case id == "":
		case p.machine(id) == nil:
			p.decide(ForgetNode{id})
		case !until.IsZero() && p.Now.Sub(until) >= 24*time.Hour:
			p.decide(Resume{id})
		}
	}
}

// superviseLease ends the lease of a machine whose turn is over: it has come back and stays well, or it was removed.
func (p *planner) superviseLease(id string, lease Lease) {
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
		if m.HealthyFor >= p.State.Target.Soak || p.State.Undo {
			p.decide(ReleaseLease{id})
		}
	case !held && p.timeInStep(m) >= restartTimeout:
		p.halt(m, "%s restarted into %s and is not well since: look at it. `muster node remove %s --yes` if it is lost; "+
			"`muster rollout pause %s` and `muster rollout resume` go on without it",
			m.Name, lease.Version, m.Name, m.Name)
	}
}

// supervisePendingLease takes a lease back whose holder has not begun, if something came up or nothing comes of it.
func (p *planner) supervisePendingLease(m *Machine, lease Lease) {
	image, _ := p.desiredImage(m)
	switch {
	case !m.Alive, image.Digest != lease.Subject.ID, m.needsDownload(image), p.leaseBlocker(m, image) != "":
		p.decide(ReleaseLease{m.ID})
	case p.timeInStep(m) >= beginTimeout+max(p.State.Target.DrainTimeout, 0):
		reason := fmt.Sprintf("it had its turn and did not restart within %d minutes", int(p.timeInStep(m).Minutes()))
		if m.Problem != "" {
			reason += ": " + m.Problem
		}
		p.decide(ReleaseLease{m.ID})
		p.hold(m, HoldInfo{Reason: reason, Until: p.Now.Add(idleHoldDuration)})
	}
}

// handleRollback is about a machine that is well, but on another image than the one that it tried.
func (p *planner) handleRollback(m *Machine, tried Image) {
	wanted, _ := p.desiredImage(m)
	reason := fmt.Sprintf("%s did not stay with %s and runs %s", m.Name, tried.Version, m.Running.Version)
	p.decide(ReleaseLease{m.ID})
	detail := ": `muster state` there says why"
	if m.RollbackReason != "" {
		detail = ". It says: " + m.RollbackReason
	}
	next := "`muster rollout resume` goes on"
	// Only the machine knows whether it was the image: it also falls back when it alone is not MarkStaged (history S36).
	if m.Rejected == tried.Digest {
		p.quarantine(m, tried, reason)
		next = "`muster rollout start` goes on with a mended image, `muster rollout resume` with this one on machines of other models"
	}
	switch {
	case wanted.Digest != tried.Digest: // a newer target came meanwhile
	case p.State.Undo: // or it would try again for ever
		p.hold(m, HoldInfo{Reason: reason})
	default:
		p.halt(m, "%s%s. %s, `muster rollout undo` takes back who has moved", reason, detail, next)
		if p.State.Target.UndoOnFailure && !m.Untrusted {
			p.decide(Undo{})
		}
	}
}

// planStaging waits until the image lies everywhere. Workers that cannot have it are left out, and take their turn when they
// can. Masters are waited for, however long: a registry may be away for a weekend, and nobody be there to say go on.
func (p *planner) planStaging() {
	if p.State.Target.Digest == "" || p.State.Undo || p.State.HaltReason != "" {
		return
	}
	ready := true
	for _, m := range p.Machines {
		step, image := p.step(m)
		if step == Staging && m.Rejected == image.Digest {
			p.handleRejection(m, image)
			return
		}
		if _, supported := p.State.Target.ForPlatform(m.Platform); m.Master && !supported && m.Running.K3sMinor > 0 && p.State.Target.K3sMinor > m.Running.K3sMinor {
			p.halt(m, "%s has nothing for %s, a master with another processor (%s), and no worker may run a newer K3s than its 1.%d: "+
				"start an image for both", p.State.Target.Version, m.Name, m.Platform, m.Running.K3sMinor)
			return
		}
		if m.Master && step != Skipped && m.Running.K3sMinor > 0 && image.K3sMinor > p.newestMasterMinor()+1 {
			p.halt(m, "%s has K3s 1.%d, and the masters run 1.%d: start an image with K3s 1.%d first",
				image.Version, image.K3sMinor, m.Running.K3sMinor, m.Running.K3sMinor+1)
			return
		}
		ready = ready && (step != Staging || !m.Master && p.timeInStep(m) >= stagingTimeout)
	}
	if ready && !p.State.Staged {
		p.decide(MarkStaged{})
	}
}

// handleRejection is about a machine that has found out, before its turn, that it would not come up with an image. Others of its
// model would find the same, so nobody begins.
func (p *planner) handleRejection(m *Machine, image Image) {
	reason := fmt.Sprintf("%s does not take %s", m.Name, image.Version)
	p.quarantine(m, image, reason)
	if m.Problem != "" {
		reason += ": " + m.Problem
	}
	p.halt(m, "%s. It has not restarted. `muster rollout start` goes on with a mended image, `muster rollout resume` with this one on machines of other models", reason)
}

// newestMasterMinor returns the minor version of the newest K3s on a master.
func (p *planner) newestMasterMinor() (newest int) {
	for _, m := range p.Machines {
		if m.Master {
			newest = max(newest, m.Running.K3sMinor)
		}
	}
	return newest
}

// grantLeases lets all machines begin that can be spared, in their order.
func (p *planner) grantLeases() {
	if _, open := p.State.Target.Window.nextOpening(p.Now); !open && !p.State.Undo {
		return
	}
	for _, m := range p.queue() {
		if step, image := p.step(m); step == Waiting && p.leaseBlocker(m, image) == "" {
			p.decide(GrantUpgrade(m.ID, image))
		}
	}
}
