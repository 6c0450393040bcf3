package rollout

import (
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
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
func Next(s Input) []Decision {
	p := &planner{Input: s}
	p.collectGarbage()
	// A decision may speak against a turn that was granted before: a machine that falls back stops those that have not
	// begun. So go round until there is nothing left to decide.
	for before := -1; before < len(p.decisions); {
		before = len(p.decisions)
		for _, id := range slices.Sorted(maps.Keys(p.State.Leases)) {
			if lease := p.State.Leases[id]; lease.Kind == KindUpgrade {
				p.superviseUpgradeLease(id, lease)
			} else {
				p.superviseRequestedLease(id, lease)
			}
		}
		p.grantRequest()
		p.planStaging()
		p.grantUpgradeLeases()
	}
	return p.decisions
}

// planner is one run of Next. Each decision is applied as it is made, so that later ones build on it.
type planner struct {
	Input
	decisions []Decision
}

func (p *planner) decide(d Decision) {
	p.decisions = append(p.decisions, d)
	p.State = Apply(p.State, d)
}

// halt stops the rollout because of a node.
func (p *planner) halt(by *Machine, reason ...condition.Condition) {
	secondCause := p.State.HaltedBy != "" && p.State.HaltedBy != by.ID
	if !p.State.IsHalted() || secondCause {
		p.decide(Halt{Reason: reason, By: by.ID})
	}
}

// hold keeps a node on its image. If the record has no room for that, it pauses the rollout: the node would otherwise
// get one lease after another.
func (p *planner) hold(m *Machine, held HoldInfo) {
	hold := Hold{m.ID, held}
	if Apply(p.State, hold).holdsSize() > maxHoldsSize {
		hold = Hold{HoldInfo: HoldInfo{Reason: condition.TooManyHolds.New().List()}}
	}
	p.decide(hold)
}

// quarantine keeps an image from the nodes of m's model.
func (p *planner) quarantine(m *Machine, image Image, reason condition.Condition) {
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

// handleRollback handles a node that is healthy, but on another image than the one that it tried.
func (p *planner) handleRollback(m *Machine, tried Image) {
	wanted, _ := p.desiredImage(m)
	rolledBack := condition.NodeRolledBack.New("node", m.ID, "image", tried.Version, "previous", m.Running.Version)
	p.decide(ReleaseLease{m.ID})
	outcome := condition.HaltedByRollback.New("node", m.ID)
	// Only the node knows whether the image is at fault: it also rolls back if it alone is not Ready (history S36).
	if m.Rejected == tried.Digest {
		p.quarantine(m, tried, rolledBack)
		outcome = condition.HaltedByFaultyImage.New()
	}
	switch {
	case wanted.Digest != tried.Digest: // a newer target came meanwhile
	case p.State.Undo: // without a hold it would try again forever
		p.hold(m, HoldInfo{Reason: rolledBack.List()})
	default:
		p.halt(m, slices.Concat(rolledBack.List(), m.cause(m.RollbackReason), outcome.List())...)
		if p.State.Target.UndoOnFailure && !m.Untrusted {
			p.decide(Undo{})
		}
	}
}

// planStaging waits until the image lies everywhere. Workers that cannot have it are left out, and take their turn when they
// can. Masters are waited for, however long: a registry may be away for a weekend, and nobody be there to say go on.
func (p *planner) planStaging() {
	if p.State.Target.Digest == "" || p.State.Undo || p.State.IsHalted() {
		return
	}
	ready := true
	for _, m := range p.Machines {
		step, image := p.step(m)
		if step == Staging && m.Rejected == image.Digest {
			p.handleRejection(m, image)
			return
		}
		if conflict := p.k3sConflict(m, step, image); !conflict.IsZero() {
			p.halt(m, conflict)
			return
		}
		timedOut := !m.Master && p.timeInStep(m) >= stagingTimeout
		ready = ready && (step != Staging || timedOut)
	}
	if ready && !p.State.Staged {
		p.decide(MarkStaged{})
	}
}

// k3sConflict returns why the target's K3s version can never be rolled out because of m, if m is such a master.
func (p *planner) k3sConflict(m *Machine, step Step, image Image) condition.Condition {
	target, current := p.State.Target, m.Running.K3sMinor
	_, supported := target.ForPlatform(m.Platform)
	switch {
	case !m.Master || current <= 0:
	case !supported && target.K3sMinor > current:
		return condition.TargetLacksMasterArchitecture.New(
			"image", target.Version, "node", m.ID, "platform", m.Platform, "minor", current)
	case step != Skipped && image.K3sMinor > p.newestMasterMinor()+1:
		return condition.TargetSkipsK3sVersion.New(
			"image", image.Version, "minor", image.K3sMinor, "current", current, "next", current+1)
	}
	return condition.Condition{}
}

// handleRejection handles a node that found out before its reboot that it cannot boot an image. Other nodes of its
// model would find the same, so the rollout halts.
func (p *planner) handleRejection(m *Machine, image Image) {
	refused := condition.NodeRefusedImage.New("node", m.ID, "image", image.Version)
	p.quarantine(m, image, refused)
	p.halt(m, slices.Concat(refused.List(), m.cause(m.Problem), condition.HaltedByFaultyImage.New().List())...)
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
