package grub

import "slices"

// The slots, in the order in which GRUB takes them.
const (
	SlotActive   = "active"
	SlotPassive  = "passive"
	SlotRecovery = "recovery"
)

// EntryStateReset is the next_entry that boots recovery with muster.reset. A power cut before the reset has
// begun must not lose it, and a recovery that cannot begin it must not be started for ever: GRUB leaves what
// follows in resetSequence.
const EntryStateReset = "statereset"

// resetSequence are the values of next_entry of which each gives way to the next one when GRUB starts a reset.
var resetSequence = []string{EntryStateReset, "reset3", "reset2", "reset1", ""}

// nextResetEntry says whether a next_entry starts a reset, and which one is left behind.
func nextResetEntry(entry string) (next string, is bool) {
	i := slices.Index(resetSequence, entry)
	if i < 0 || entry == "" {
		return "", false
	}
	return resetSequence[i+1], true
}

// Why a slot was passed over.
const (
	ReasonTries      = "tries"      // started as often as may be
	ReasonHash       = "hash"       // kernel or initrd are not what the image says
	ReasonUnreadable = "unreadable" // no slot file, no identity or no hashes in it
	ReasonRefused    = "refused"    // kernel and initrd are what the image says, and GRUB cannot start them
)

var reasons = []string{ReasonTries, ReasonHash, ReasonUnreadable, ReasonRefused}

// SlotView is what GRUB sees of a slot file.
type SlotView struct {
	ID      string // the identity inside; empty when slot file, identity or boot.sha256 cannot be read
	Match   bool   // kernel and initrd match boot.sha256
	Refused bool   // all the same they are none for GRUB
}

// Decision is what GRUB does.
type Decision struct {
	Slot       string // empty: nothing boots, GRUB starts the machine again
	ID         string // the image that boots
	Reset      bool   // recovery is started to reset the machine
	LastResort bool   // recovery is started because no slot can be, not because someone asked for it
	Try        int    // which try this is; 0: not counted
	Env        *Env   // what the environment says when the kernel starts; nil when it cannot be read
}

// Choose says what GRUB does with this environment (nil: it cannot be read) and these slots; Config is the
// same in GRUB's language.
func Choose(env *Env, slots map[string]SlotView) Decision {
	order := []string{SlotActive, SlotPassive, SlotRecovery}
	if env == nil {
		return firstBootable([]string{SlotPassive, SlotActive, SlotRecovery}, "", nil, slots)
	}
	after := *env
	entry := after.NextEntry
	again, reset := nextResetEntry(entry)
	after.NextEntry = again
	switch {
	case entry == SlotPassive:
		order = []string{SlotPassive, SlotActive, SlotRecovery}
	case entry == SlotRecovery || reset:
		order = []string{SlotRecovery}
	}
	d := firstBootable(order, entry, &after, slots)
	d.Reset = reset && d.Slot != ""
	if d.LastResort || (d.Slot == "" && len(order) > 1) {
		// Nobody may be there to see: the next start tries the slots again.
		after.Active.Tries, after.Passive.Tries = 0, 0
	}
	return d
}

// firstBootable boots the first slot of the order that can be. The slot that was asked for by name is not
// passed over for its tries.
func firstBootable(order []string, requested string, env *Env, slots map[string]SlotView) Decision {
	skip := func(slot, reason string) {
		if env != nil && slot != SlotRecovery {
			env.FellBack = slot + ":" + reason
		}
	}
	for _, slot := range order {
		view := slots[slot]
		if !isValidID(view.ID) {
			skip(slot, ReasonUnreadable)
			continue
		}
		d := Decision{Slot: slot, ID: view.ID, Env: env, LastResort: slot == SlotRecovery && len(order) > 1}
		if env != nil && slot != SlotRecovery {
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
