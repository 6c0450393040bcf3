package rollout

import (
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

const (
	// stagingTimeout is how long the rollout waits for a worker to stage the image.
	stagingTimeout = time.Hour
	// preparationTimeout is how long a lease holder may take for everything but its drain, such as the restart hook.
	preparationTimeout = 6 * time.Minute
	// restartTimeout is how long a restart may take: two attempts of 10 minutes (upgrade.tries,
	// upgrade.health_deadline), plus the rollback.
	restartTimeout = 30 * time.Minute
	// requestedRestartTimeout is how long other nodes wait for a requested restart if they can proceed without that
	// machine. It exceeds a new image's health check deadline (upgrade.health_deadline, 10 minutes).
	requestedRestartTimeout = 15 * time.Minute
)

// Next returns the decisions that are due. It is pure, does not modify its input, and returns no decisions once its
// result is applied.
func Next(s Input) []Decision {
	p := &planner{Input: s}
	p.collectGarbage()
	p.clearRecoveredFailures()
	if p.IsReleaseDue() && p.hasNoRelease() {
		p.decide(p.StartRelease(Image{}))
	}
	p.planRemainingRelease()
	p.planValues()
	p.concludeExperiment()
	// A decision can invalidate an earlier lease: a rollback stops the machines that have not begun. So iterate to a
	// fixed point.
	for range maxPasses {
		before := len(p.decisions)
		p.assessTrial()
		for _, id := range slices.Sorted(maps.Keys(p.State.Leases)) {
			p.superviseLease(id, p.State.Leases[id])
		}
		p.planStaging()
		p.grantLeases()
		p.planTrial()
		p.planUrgency()
		if len(p.decisions) == before {
			break
		}
	}
	return p.decisions
}

// maxPasses is a safeguard that keeps rules that contradict each other from hanging the coordinator. A few passes reach
// the fixed point.
const maxPasses = 16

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

// hold pins a node to its image. If the ledger record cannot fit another hold, it pauses the rollout instead,
// because the node would otherwise get one lease after another.
func (p *planner) hold(m *Machine, held HoldInfo) {
	hold := Hold{m.ID, held}
	if Apply(p.State, hold).holdsSize() > maxHoldsSize {
		hold = Hold{HoldInfo: HoldInfo{Reason: condition.TooManyHolds.New().List()}}
	}
	p.decide(hold)
}

// quarantine blocks an image on all nodes of m's model.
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
	// Only the node knows whether the image is at fault, because it also rolls back when it is the only node that is
	// not Ready.
	if m.Rejected == tried.Digest {
		p.quarantine(m, tried, rolledBack)
		outcome = p.faultyImage(m, tried)
	}
	switch {
	case wanted.Digest != tried.Digest: // a newer target came meanwhile
	case p.State.Undo: // without a hold it would try again forever
		p.hold(m, HoldInfo{Reason: rolledBack.List()})
	default:
		p.halt(m, slices.Concat(rolledBack.List(), m.cause(m.RollbackReason), outcome.List())...)
		if p.Strategy.UndoOnFailure {
			p.decide(Undo{})
		}
	}
}

// planStaging waits until the image is staged on all machines. Workers that cannot stage it in time are skipped, and
// upgrade later. Masters are waited for indefinitely, because a registry may be down for a weekend with no user there
// to resume the rollout.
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
		// A node that gives up on the target later, such as a new one, must not stop what the others have staged.
		if isCurrent := m.FailedAttempt == p.State.Attempt; isCurrent && !p.State.Staged && !m.finalFailure().IsZero() {
			p.halt(m, m.cause(m.finalFailure())...)
			return
		}
		if conflict := p.k3sConflict(m, p.State.Target); !conflict.IsZero() {
			p.halt(m, conflict)
			return
		}
		if wanted := p.State.Target.Application; m.Master && !wanted.Supports(m.Platform) {
			p.halt(m, unsupportedPlatform(wanted, m))
			return
		}
		timedOut := !m.Master && p.timeInStep(m) >= stagingTimeout
		hasImage := step != Staging || timedOut
		ready = ready && hasImage && !p.awaitsApplication(m)
	}
	if ready && !p.State.Staged {
		p.decide(MarkStaged{ChangesOS: !p.State.Target.Application.IsZero() && p.isOSNew()})
	}
}

// handleRejection handles a node that found out before its reboot that it cannot boot an image. Other nodes of its
// model would find the same, so the rollout halts.
func (p *planner) handleRejection(m *Machine, image Image) {
	refused := condition.NodeRefusedImage.New("node", m.ID, "image", image.Version)
	p.quarantine(m, image, refused)
	p.halt(m, slices.Concat(refused.List(), m.cause(m.Problem), p.faultyImage(m, image).List())...)
}

// faultyImage returns the reason to halt for an image that is faulty on m. It blames m's hardware model only if the image
// has passed on another model, and on no node of this one.
func (p *planner) faultyImage(m *Machine, image Image) condition.Condition {
	if p.isProven(image.Digest, anyModel) && !p.isProven(image.Digest, m.Model) {
		return condition.HaltedByFaultyModel.New()
	}
	return condition.HaltedByFaultyImage.New()
}
