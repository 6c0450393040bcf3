package assessment

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/upgrade"
)

// Inventory records which images the slots hold, which one is staged and which are quarantined. It is a cache, because
// reading the slots mounts each of them. Images are identified by digest ("sha256:...").
//
// It is safe for concurrent use. A machine that did not boot from a slot has a nil *Inventory, which supports only
// IsRunning, IsUnencrypted and NextBoot.
type Inventory struct {
	slots Slots
	boot  upgrade.Boot
	log   *slog.Logger

	mu     sync.Mutex
	state  upgrade.State
	loaded bool
	// siteLevel is the site's feature level, or 0 until it is known.
	siteLevel int
}

// Refresh reads the slots. If that fails, it logs the error and keeps the previous state.
func (inv *Inventory) Refresh(ctx context.Context) {
	state, err := inv.slots.State(ctx, false)
	inv.mu.Lock()
	defer inv.mu.Unlock()
	inv.loaded = true
	if err != nil {
		// The facts omit an unreadable slot, as the boot loader does.
		inv.log.Warn("cannot read the A/B slots", "error", err)
		return
	}
	inv.state = state
}

// Loaded reports whether Refresh has run, successfully or not. Until then, an image that is not listed may still exist.
func (inv *Inventory) Loaded() bool {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	return inv.loaded
}

// RecordStaged records an image that was just staged and verified, which saves a Refresh.
func (inv *Inventory) RecordStaged(result upgrade.Result) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	slots := map[string]upgrade.SlotState{}
	maps.Copy(slots, inv.state.Slots) // snapshots share the old map
	slots[upgrade.Staged] = upgrade.SlotState{Version: result.Version, Digest: upgrade.Digest(result.ID)}
	inv.state.Slots = slots
}

// SetSiteLevel records the site's feature level, and reports whether it has changed.
func (inv *Inventory) SetSiteLevel(level int) (changed bool, _ error) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if level == inv.siteLevel {
		return false, nil
	}
	if err := inv.slots.SetSiteLevel(level); err != nil {
		return false, fmt.Errorf("record the site's feature level: %w", err)
	}
	inv.siteLevel = level
	return true, nil
}

// minLevel returns the lowest feature level of an image that the machine may select. Every image has at least level 1.
func (inv *Inventory) minLevel() int {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	return max(1, inv.siteLevel)
}

// snapshot returns the cached state. The caller must not modify it.
func (inv *Inventory) snapshot() upgrade.State {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	return inv.state
}

// Running returns the digest of the running image.
func (inv *Inventory) Running() string { return upgrade.Digest(inv.boot.Image) }

// IsRunning reports whether image is the running image.
func (inv *Inventory) IsRunning(image string) bool { return inv != nil && image == inv.Running() }

// runningVersion returns the version of the running image, or "" if it is unknown.
func (inv *Inventory) runningVersion() string {
	state := inv.snapshot()
	return state.Slots[inv.runningSlot(state)].Version
}

// runningSlot returns the slot that now holds the running image. An upgrade moves it from active to passive.
func (inv *Inventory) runningSlot(state upgrade.State) string {
	running := inv.Running()
	inPassiveOnly := state.Slots[upgrade.Active].Digest != running && state.Slots[upgrade.Passive].Digest == running
	if inv.boot.Slot == upgrade.Active && inPassiveOnly {
		return upgrade.Passive
	}
	return inv.boot.Slot
}

// Other returns the A/B slot that does not hold the running image, and whether it is bootable.
func (inv *Inventory) Other() (slot upgrade.SlotState, bootable bool) {
	state, other := inv.snapshot(), upgrade.Passive
	if inv.runningSlot(state) == upgrade.Passive {
		other = upgrade.Active
	}
	slot, ok := state.Slots[other]
	return slot, ok && slot.Problem == "" && slot.Digest != ""
}

// Staged returns the digest of the image that is staged, or selected for the next boot (armed) but not yet tried. It
// returns "" if there is none.
func (inv *Inventory) Staged() string {
	state := inv.snapshot()
	staged, active := state.Slots[upgrade.Staged], state.Slots[upgrade.Active]
	if staged.Digest == "" && isUpgrading(state) && active.Tries == 0 {
		return active.Digest
	}
	return staged.Digest
}

// isUpgrading reports whether the active slot holds the image of an upgrade that has no outcome yet.
func isUpgrading(state upgrade.State) bool {
	return state.LastUpgrade.IsPending(state.Slots[upgrade.Active].Digest)
}

// Has reports whether the machine can reboot into image without fetching it. An image that was rolled back is still in
// a slot, but must be staged again.
func (inv *Inventory) Has(image string) bool {
	other, _ := inv.Other()
	isFallback := other.Good && other.Digest == image
	return inv.IsRunning(image) || inv.Staged() == image || isFallback
}

// IsQuarantined reports whether image has failed on this machine.
func (inv *Inventory) IsQuarantined(image string) bool {
	state := inv.snapshot()
	return slices.ContainsFunc(state.Quarantined, func(bad upgrade.QuarantineEntry) bool {
		return upgrade.Digest(bad.ID) == image && bad.Model == state.Model
	})
}

// Change is an upgrade or a manual rollback.
type Change struct {
	ID         string // differs from that of every earlier change
	Image      string // the digest of the image that the change selected
	RolledBack bool
}

// LastChange returns the last change, or the zero value if there was none.
func (inv *Inventory) LastChange() Change {
	last := inv.snapshot().LastUpgrade
	if last == nil {
		return Change{}
	}
	id := last.Started.Format(time.RFC3339Nano)
	if last.Outcome == upgrade.OutcomeRolledBack {
		return Change{ID: id + " " + last.Outcome, Image: inv.Running(), RolledBack: true}
	}
	return Change{ID: id, Image: upgrade.Digest(last.To)}
}

// NextBoot returns the digest of the new image that the next boot will try, or "" if there is none. It bypasses the cache.
func (inv *Inventory) NextBoot(ctx context.Context) string {
	if inv == nil {
		return ""
	}
	state, err := inv.slots.State(ctx, false)
	if err != nil {
		inv.log.Warn("cannot read the A/B slots", "error", err)
		return ""
	}
	active := state.Slots[upgrade.Active].Digest
	if !isUpgrading(state) || inv.IsRunning(active) {
		return ""
	}
	return active
}

// IsUnencrypted reports whether the persistent partition is known to be unencrypted.
func (inv *Inventory) IsUnencrypted() bool {
	if inv == nil {
		return false
	}
	state := inv.snapshot()
	return state.Booted != "" && !slices.Contains(state.Encrypted, upgrade.LabelPersistent)
}

// IsEncrypted reports whether the machine is known to have an encrypted persistent partition.
func (inv *Inventory) IsEncrypted() bool {
	return inv != nil && slices.Contains(inv.snapshot().Encrypted, upgrade.LabelPersistent)
}

// addFacts adds the contents of the slots to the node's facts, and lowers the feature level to that of the other slot.
//
// A spare that has caught up with the site still has its old image there. That image is no longer offered for a
// rollback. Once the new image has passed, the old one does not keep the spare from becoming a master.
func (inv *Inventory) addFacts(f *site.Facts) {
	f.Slot, f.Image, f.ImageVersion = inv.boot.Slot, inv.Running(), inv.runningVersion()
	state, required := inv.snapshot(), min(f.FeatureLevel, inv.minLevel())
	floor := required
	if f.Verdict != api.VerdictGood {
		floor = 1 // the boot loader may yet fall back to the other slot
	}
	if state.Slots[inv.runningSlot(state)].Digest == "" {
		f.FeatureLevel = floor // the slots have not been read, and a raised level could never be lowered
	}
	if other, ok := inv.Other(); ok {
		isRecent := max(1, other.FeatureLevel) >= required
		f.Passive = site.SlotFacts{Image: other.Digest, Version: other.Version, Good: other.Good && isRecent}
		f.FeatureLevel = min(f.FeatureLevel, max(floor, other.FeatureLevel))
	}
	f.Rollout.Model, f.Rollout.Staged, f.Rollout.RollbackReason = state.Model, inv.Staged(), state.FallbackReason
	if bad := state.Quarantined; len(bad) > 0 {
		f.Rollout.Rejected = upgrade.Digest(bad[len(bad)-1].ID)
	}
}
