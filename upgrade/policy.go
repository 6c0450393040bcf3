package upgrade

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/upgrade/grub"
)

// bootState is the input to the upgrade and quarantine policy.
type bootState struct {
	boot    Boot
	env     grub.Env // the boot loader's counters
	history history
	model   string // hardware model
}

// checkUpgrade returns an error that wraps ErrRefused if policy forbids an upgrade to the image.
func (b *bootState) checkUpgrade(id string, o Options) error {
	switch pending := b.pendingQuarantine(); {
	case b.boot.rolledBack:
		return fmt.Errorf("%w: the running image was rolled back; run `muster node reboot` first", ErrRefused)
	case pending != "" && !o.Recovery && !o.Force:
		return fmt.Errorf("%w: image %.12s was rolled back automatically and will be quarantined once the running "+
			"image passes its health check (see `muster why`); use --force to upgrade now without quarantining it",
			ErrRefused, pending)
	case b.boot.Slot != Recovery && !slices.Contains(b.env.Good, b.boot.Image):
		// Force does not override this: the upgrade would overwrite the only slot that is known to be good.
		return fmt.Errorf(
			"%w: the running image has not passed its health check yet; run `muster why` to see what it is waiting for",
			ErrRefused)
	case o.Recovery && b.boot.Slot == Recovery:
		return fmt.Errorf("%w: cannot replace the recovery image while it is running; boot the active or passive "+
			"slot first", ErrRefused)
	}
	if q := b.history.findQuarantined(id, b.model); q != nil && !o.Force {
		return fmt.Errorf("%w: the image has been quarantined on this hardware since %s. %s "+
			"Run `muster os unquarantine %s`, or use --force",
			ErrRefused, q.Since.Format(time.DateOnly), q.Reason, id)
	}
	return nil
}

// mustKeepOwners reports whether the image is refused if it renumbers the owners of persistent files. Only a new release
// is: a machine must always be able to return to an image that has worked, to follow its site, and to be repaired.
func (b *bootState) mustKeepOwners(id string, o Options) bool {
	isRollback := slices.Contains(b.env.Good, id)
	involvesRecovery := o.Recovery || b.boot.Slot == Recovery
	isNewRelease := !isRollback && !o.CatchUp
	return isNewRelease && !involvesRecovery && !o.Force
}

// quarantineUnbootable returns the history with the image quarantined for its violations of the image contract.
func (b *bootState) quarantineUnbootable(id string, violations contractError, now time.Time) history {
	reason := condition.ImageContractViolated.New("violations", string(violations))
	hist := b.history
	hist.unquarantine(id, b.model)
	hist.Quarantined = append(hist.Quarantined, QuarantineEntry{id, b.model, reason, now}) // the last entry is reported to the site
	return hist
}

// needsRewrite reports whether an image must be written even though its slot already holds it. wasStaged is set if the
// caller is arming a staged image.
func (b *bootState) needsRewrite(id string, o Options, wasStaged bool) bool {
	switch {
	case o.Force || o.Recovery:
		return o.Force
	case b.history.RolledBack == id, b.isUnrecorded(id):
		// A rollout waits until its image is staged, armed or known to be good. Rewrite it only for staging, which does
		// not affect the next boot, or when arming an image that was staged since, which is a deliberate retry.
		return o.Stage || wasStaged
	}
	return b.history.Inconclusive == id && b.env.Active.Tries > 0
}

// isUnrecorded reports whether the image in the active slot is neither good, tried nor armed. That is so after the loss
// of the boot environment, without which GRUB boots the passive slot.
func (b *bootState) isUnrecorded(id string) bool {
	isArmed := b.history.LastUpgrade.IsPending(Digest(id))
	return !isArmed && !slices.Contains(b.env.Good, id) && b.failedTries(id) == 0
}

// failedTries returns how many times the active slot booted the image without passing the health check.
func (b *bootState) failedTries(id string) int {
	if b.env.Active.ID != id || slices.Contains(b.env.Good, id) {
		return 0
	}
	return b.env.Active.Tries
}

// beginUpgrade returns the history and environment to persist before the new image becomes active.
func (b *bootState) beginUpgrade(last LastUpgrade) (history, grub.Env) {
	hist, env := b.history, b.env
	hist.LastUpgrade, hist.FallbackReason = &last, condition.Condition{}
	if hist.RolledBack == last.To {
		hist.RolledBack = ""
	}
	if hist.Inconclusive == last.To {
		hist.Inconclusive = ""
	}
	if hist.isBad(last.To) {
		hist.Bad = nil
	}
	env.NextEntry, env.FellBack = "", ""
	if i := slices.Index(env.Good, b.boot.Image); i > 0 {
		// The running image becomes the fallback, so move it to the front of the good images. If it were the oldest of
		// the three, it would be evicted when the new image is marked good.
		env.Good = append([]string{b.boot.Image}, slices.Delete(slices.Clone(env.Good), i, i+1)...)
	}
	if env.Active.ID == last.To {
		env.Active = grub.Trial{} // reset the counter of an earlier attempt
	}
	return hist, env
}

// recordOutcome updates the history after the running image has passed its health check, and reports whether anything
// changed.
func (b *bootState) recordOutcome(now time.Time) (changed bool) {
	hist, running := &b.history, b.boot.Image
	last := hist.LastUpgrade
	upgradedToRunning := last != nil && last.Slot == Active && last.To == running
	if upgradedToRunning && last.Outcome != OutcomeGood {
		last.Outcome, last.Reason, changed = OutcomeGood, condition.Condition{}, true
	}
	if hist.RolledBack == running { // booted again, and healthy this time
		hist.RolledBack, changed = "", true
	}
	if hist.Inconclusive == running {
		hist.Inconclusive, changed = "", true
	}
	if hist.unquarantine(running, b.model) { // installed despite the quarantine
		changed = true
	}
	if _, fellBack := b.fallbackCause(); !fellBack {
		return changed
	}
	failed, reason := b.failedImage(), b.fallbackReason()
	hist.FallbackReason = reason
	if failed == "" {
		return true // a disk fault or a manual action
	}
	if failed != hist.Inconclusive && !hist.isReleased(failed, b.model) && hist.findQuarantined(failed, b.model) == nil {
		hist.Quarantined = append(hist.Quarantined, QuarantineEntry{failed, b.model, reason, now})
	}
	if last != nil && last.To == failed {
		last.Outcome, last.Reason = OutcomeFellBack, reason
	}
	return true
}

// pendingQuarantine returns the image that will be quarantined once the running fallback is marked good, or "".
func (b *bootState) pendingQuarantine() string {
	if failed := b.failedImage(); failed != b.history.Inconclusive {
		return failed
	}
	return ""
}

// fallbackCause reports whether the boot loader skipped the active slot and booted the passive one, and why.
func (b *bootState) fallbackCause() (cause string, fellBack bool) {
	slot, cause, _ := strings.Cut(b.env.FellBack, ":")
	return cause, slot == Active && b.boot.Slot == Passive
}

// failedImage returns the image that caused a fallback by failing its health check or failing to boot, or "".
func (b *bootState) failedImage() string {
	cause, fellBack := b.fallbackCause()
	failed := b.env.Active.ID
	imageAtFault := cause == grub.ReasonTries || cause == grub.ReasonRefused
	exempt := failed == b.boot.Image || failed == b.history.RolledBack || slices.Contains(b.env.Good, failed)
	if !fellBack || !imageAtFault || exempt {
		return ""
	}
	return failed
}

// fallbackReason returns the most specific reason that is known for why the boot loader skipped the active slot.
func (b *bootState) fallbackReason() condition.Condition {
	reason := bootLoaderReason(b.env.FellBack)
	switch failed := b.failedImage(); {
	case reason.Code != condition.BootAttemptsExhausted:
		return reason
	case slices.Contains(b.env.Good, b.env.Active.ID):
		return condition.GoodImageNotBooting.New("count", grub.GoodTries)
	case failed != "" && failed == b.history.Inconclusive:
		return condition.BootAssessmentInconclusive.New()
	case b.history.isBad(b.env.Active.ID):
		return b.history.Bad.Reason
	}
	return reason
}

// bootLoaderReason converts [grub.Env.FellBack] to a condition, which is zero if GRUB skipped no slot.
func bootLoaderReason(fellBack string) condition.Condition {
	switch slot, cause, _ := strings.Cut(fellBack, ":"); cause {
	case grub.ReasonTries:
		return condition.BootAttemptsExhausted.New("slot", slot)
	case grub.ReasonHash:
		return condition.SlotHashMismatch.New("slot", slot)
	case grub.ReasonUnreadable:
		return condition.SlotUnreadable.New("slot", slot)
	case grub.ReasonRefused:
		return condition.KernelNotBootable.New("slot", slot)
	}
	return condition.Condition{}
}
