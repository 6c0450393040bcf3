package upgrade

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/upgrade/grub"
)

// bootState is what a machine judges its images by.
type bootState struct {
	boot    Boot
	env     grub.Env // what the boot loader counted
	history history
	model   string // of the hardware
}

// checkUpgrade says why the policy refuses an upgrade to the image with that id, with ErrRefused.
func (b *bootState) checkUpgrade(id string, o Options) error {
	switch pending := b.pendingQuarantine(); {
	case b.boot.rolledBack:
		return fmt.Errorf("%w: the running image was rolled back; restart the machine first", ErrRefused)
	case pending != "" && !o.Recovery && !o.Force:
		return fmt.Errorf("%w: image %.12s fell back, and is quarantined once the running one proves good "+
			"(`muster why` says what that waits for); --force upgrades now, and nothing is held against it",
			ErrRefused, pending)
	case b.boot.Slot != Recovery && !slices.Contains(b.env.Good, b.boot.Image):
		// Not even with force: the slot that would be overwritten is the only one that is known to be good.
		return fmt.Errorf(
			"%w: the running image is on trial; it must prove good first (`muster why` says what it waits for)",
			ErrRefused)
	case o.Recovery && b.boot.Slot == Recovery:
		return fmt.Errorf("%w: recovery runs; start active or passive to replace it", ErrRefused)
	}
	if q := b.history.findQuarantined(id, b.model); q != nil && !o.Force {
		return fmt.Errorf("%w: the image is quarantined on this hardware since %s. %s "+
			"Run `muster upgrade unquarantine %s`, or use --force",
			ErrRefused, q.Since.Format(time.DateOnly), q.Reason, id)
	}
	return nil
}

// quarantineUnbootable returns the history with the image quarantined for its violations of the image contract.
func (b *bootState) quarantineUnbootable(id string, violations contractError, now time.Time) history {
	reason := condition.ImageContractViolated.New("violations", string(violations))
	hist := b.history
	hist.unquarantine(id, b.model)
	hist.Quarantined = append(hist.Quarantined, QuarantineEntry{id, b.model, reason, now}) // the last one is told the site
	return hist
}

// needsRewrite says whether an image is to be written although its slot holds it. wasStaged: by whoever arms it.
func (b *bootState) needsRewrite(id string, o Options, wasStaged bool) bool {
	switch {
	case o.Force || o.Recovery:
		return o.Force
	case b.history.RolledBack == id:
		// To stage it changes no boot. Who arms what was staged since the rollback wants it again.
		return o.Stage || wasStaged
	}
	return b.history.Inconclusive == id && b.env.Active.Tries > 0
}

// failedTries is how often active was started with that image, which did not prove good.
func (b *bootState) failedTries(id string) int {
	if b.env.Active.ID != id || slices.Contains(b.env.Good, id) {
		return 0
	}
	return b.env.Active.Tries
}

// beginUpgrade is what the machine has to know before the upgrade that the story tells of is in active.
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
		// It becomes the image to fall back to, and as the oldest of three it would be forgotten when the
		// new one proves good.
		env.Good = append([]string{b.boot.Image}, slices.Delete(slices.Clone(env.Good), i, i+1)...)
	}
	if env.Active.ID == last.To {
		env.Active = grub.Trial{} // tried before: it begins anew
	}
	return hist, env
}

// recordOutcome brings the story up to date once the running image has proved good, and says whether there was anything to
// tell.
func (b *bootState) recordOutcome(now time.Time) (changed bool) {
	hist, running := &b.history, b.boot.Image
	last := hist.LastUpgrade
	upgradedToRunning := last != nil && last.Slot == Active && last.To == running
	if upgradedToRunning && last.Outcome != OutcomeGood {
		last.Outcome, last.Reason, changed = OutcomeGood, condition.Condition{}, true
	}
	if hist.RolledBack == running { // it was started again, and has proved good
		hist.RolledBack, changed = "", true
	}
	if hist.Inconclusive == running {
		hist.Inconclusive, changed = "", true
	}
	if hist.unquarantine(running, b.model) { // it was installed all the same
		changed = true
	}
	if _, fellBack := b.fallbackCause(); !fellBack {
		return changed
	}
	failed, reason := b.failedImage(), b.fallbackReason()
	hist.FallbackReason = reason
	if failed == "" {
		return true // a disk, or a person
	}
	if failed != hist.Inconclusive && !hist.isReleased(failed, b.model) && hist.findQuarantined(failed, b.model) == nil {
		hist.Quarantined = append(hist.Quarantined, QuarantineEntry{failed, b.model, reason, now})
	}
	if last != nil && last.To == failed {
		last.Outcome, last.Reason = OutcomeFellBack, reason
	}
	return true
}

// pendingQuarantine is the image that is quarantined once the one that runs in its place proves good; "" for none.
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

// failedImage is the image that fell back because it did not prove good, or could not be started; "" for none.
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
