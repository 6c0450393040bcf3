package grub

import "slices"

// Slot names, in GRUB's fallback order.
const (
	SlotActive   = "active"
	SlotPassive  = "passive"
	SlotRecovery = "recovery"
	// SlotPrevious holds the recovery image that the last refresh has replaced. It boots as SlotRecovery.
	SlotPrevious = "previous"
)

// EntryStateReset is the next_entry that boots recovery with muster.reset. The request must survive a power failure
// before the reset begins, but must not cause an endless boot loop if recovery is broken. GRUB therefore counts the
// attempts by stepping through resetSequence.
const EntryStateReset = "statereset"

// resetSequence is the countdown of next_entry values. GRUB advances by one each time it boots for a reset.
var resetSequence = []string{EntryStateReset, "reset3", "reset2", "reset1", ""}

// nextResetEntry returns the value that follows entry, and reports whether entry requests a reset.
func nextResetEntry(entry string) (next string, is bool) {
	i := slices.Index(resetSequence, entry)
	if i < 0 || entry == "" {
		return "", false
	}
	return resetSequence[i+1], true
}

// Reasons for skipping a slot.
const (
	ReasonTries      = "tries"      // boot attempts are exhausted
	ReasonHash       = "hash"       // kernel or initrd does not match its hash
	ReasonUnreadable = "unreadable" // slot file, identity or hashes are missing
	ReasonRefused    = "refused"    // the hashes match, but GRUB cannot load the kernel or initrd
)

var reasons = []string{ReasonTries, ReasonHash, ReasonUnreadable, ReasonRefused}

// SlotView is GRUB's view of a slot file.
type SlotView struct {
	ID      string // the identity inside; empty when slot file, identity or boot.sha256 cannot be read
	Match   bool   // kernel and initrd match boot.sha256
	Refused bool   // GRUB cannot load them anyway
}

// Decision is the outcome of GRUB's slot selection.
type Decision struct {
	Slot       string // empty if nothing is bootable; GRUB then reboots
	ID         string // the image that boots
	Reset      bool   // recovery boots to reset the machine
	LastResort bool   // recovery boots because no other slot can
	Try        int    // attempt number; 0 if not counted
	Env        *Env   // the environment when the kernel starts; nil if unreadable
}

// Choose returns GRUB's decision for the given slots and environment, which is nil if unreadable. Config implements the
// same logic as a GRUB script.
func Choose(env *Env, slots map[string]SlotView) Decision {
	order := []string{SlotActive, SlotPassive, SlotRecovery, SlotPrevious}
	if env == nil {
		return firstBootable([]string{SlotPassive, SlotActive, SlotRecovery, SlotPrevious}, "", nil, slots)
	}
	after := *env
	entry := after.NextEntry
	again, reset := nextResetEntry(entry)
	after.NextEntry = again
	after.NextScript = ""
	switch {
	case entry == SlotPassive:
		order = []string{SlotPassive, SlotActive, SlotRecovery, SlotPrevious}
	case entry == SlotRecovery || reset:
		order = []string{SlotRecovery, SlotPrevious}
	}
	d := firstBootable(order, entry, &after, slots)
	d.Reset = reset && d.Slot != ""
	if d.LastResort || (d.Slot == "" && !isRecovery(order[0])) {
		// The machine may be unattended, so the next boot retries the slots.
		after.Active.Tries, after.Passive.Tries = 0, 0
	}
	return d
}

// firstBootable selects the first bootable slot in order. The attempt limit does not apply to the requested slot.
func firstBootable(order []string, requested string, env *Env, slots map[string]SlotView) Decision {
	skip := func(slot, reason string) {
		if env != nil && !isRecovery(slot) {
			env.FellBack = slot + ":" + reason
		}
	}
	for _, slot := range order {
		view := slots[slot]
		if !isValidID(view.ID) {
			skip(slot, ReasonUnreadable)
			continue
		}
		d := Decision{Slot: slot, ID: view.ID, Env: env, LastResort: isRecovery(slot) && !isRecovery(order[0])}
		if env != nil && !isRecovery(slot) {
			trial := &env.Active
			if slot == SlotPassive {
				trial = &env.Passive
			}
			tries := trial.Tries
			if trial.ID != view.ID {
				tries = 0
			}
			if tries >= env.TryLimit(view.ID) && requested != slot {
				skip(slot, ReasonTries)
				continue
			}
			if !view.Match {
				skip(slot, ReasonHash)
				continue
			}
			*trial = Trial{view.ID, min(tries+1, 9)}
			d.Try = trial.Tries
		}
		if !view.Match {
			skip(slot, ReasonHash)
			continue
		}
		if view.Refused {
			skip(slot, ReasonRefused)
			continue
		}
		return d
	}
	return Decision{Env: env}
}

func isRecovery(slot string) bool { return slot == SlotRecovery || slot == SlotPrevious }
