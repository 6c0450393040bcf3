package assessment

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/upgrade"
)

// Slots gives access to the machine's A/B slots. *upgrade.Machine implements it.
type Slots interface {
	// Booted returns upgrade.ErrNotBooted on a machine that did not boot from a slot.
	Booted() (upgrade.Boot, error)
	// IsOnTrial reports whether the running image has yet to pass its health check.
	IsOnTrial() (bool, error)
	// State reads the slots, which is slow.
	State(ctx context.Context, verify bool) (upgrade.State, error)
	// PendingDigest returns the digest of the staged or armed image, or "" if there is none. It is cheaper than State.
	PendingDigest() (string, error)
	// WithImage calls read with the root directory of an image that is staged or armed.
	WithImage(id string, read func(root string) error) error
	// MarkGood marks the running image as good. It is idempotent.
	MarkGood(upgrade.Options) error
	// RecordBad records why the running image failed.
	RecordBad(reason condition.Condition, o upgrade.Options) error
	// MarkInconclusive records that the running image missed its deadline because of other nodes.
	MarkInconclusive(upgrade.Options) error
	// Arm selects a local image for the next boot.
	Arm(ctx context.Context, id string, o upgrade.Options) (upgrade.Result, error)
	// MarkBooted records that the running image has booted. maxTries is the number of boot attempts for an image on
	// trial, from 1 to 9. Zero keeps the current limit.
	MarkBooted(maxTries int) error
	// SetMenuPassword sets the password hash that unlocks the boot menu, or removes it if the hash is empty.
	SetMenuPassword(hash string) error
	// Refresh updates GRUB's script and the recovery system from the running image.
	Refresh(context.Context, upgrade.Options) error
	// SetSiteLevel makes upgrades and rollbacks refuse images below the site's feature level.
	SetSiteLevel(level int) error
}

// assessedFile is created in the run directory once the running image needs no further assessment in this boot. It
// disables the checks of muster-health.timer.
const assessedFile = "image-assessed"

// hasGoodFallback reports whether another slot holds a good image to roll back to.
func hasGoodFallback(s upgrade.State, boot upgrade.Boot) bool {
	for _, slot := range []string{upgrade.Active, upgrade.Passive} {
		other := s.Slots[slot]
		good := other.Good && other.Problem == ""
		if good && slot != boot.Slot && other.Digest != upgrade.Digest(boot.Image) {
			return true
		}
	}
	return false
}

// rejectImage prepares the reboot that rolls back the running image. It records the reason for the failure; a zero
// reason records that the image is not at fault. It returns errNoFallback if no other image is good, because the
// machine would then only reboot into the recovery system.
func rejectImage(
	ctx context.Context, slots Slots, boot upgrade.Boot, reason condition.Condition, log *slog.Logger,
) error {
	state, err := slots.State(ctx, false)
	if err != nil {
		return fmt.Errorf("find an image to roll back to: %w", err)
	}
	if !hasGoodFallback(state, boot) {
		return errNoFallback
	}
	if reason.IsZero() {
		err = slots.MarkInconclusive(upgrade.Options{})
	} else {
		err = slots.RecordBad(reason, upgrade.Options{})
	}
	if errors.Is(err, upgrade.ErrBusy) {
		return err // a recovery upgrade or a reset is in progress
	}
	if err != nil { // this must not prevent the rollback
		log.Warn("cannot record the reason for the rollback", "error", err)
	}
	return nil
}

// logImage logs the state of an image's trial. Package deploy/smoketest reads the code and the reason from the console
// of a machine that may run another version, so the names of these fields are stable.
func logImage(
	ctx context.Context, log *slog.Logger, level slog.Level, state condition.Code, boot upgrade.Boot,
	reason condition.Condition,
) {
	log.Log(ctx, level, "boot assessment", "code", state, "image", boot.Image, "reason", reason.String())
}

// errNoFallback indicates that no other slot holds a good image.
var errNoFallback = errors.New("no other slot holds a known-good image")

// MarkGoodWithoutSite marks the running image as good on a machine without a site, whose image only needs to load the
// configuration.
func MarkGoodWithoutSite(slots Slots, runDir string) error {
	if _, err := slots.Booted(); errors.Is(err, upgrade.ErrNotBooted) {
		return nil
	}
	if err := slots.MarkGood(upgrade.Options{}); err != nil {
		return err
	}
	return markAssessed(runDir)
}

func markAssessed(runDir string) error {
	if err := durable.WriteFile(filepath.Join(runDir, assessedFile), nil, 0o600); err != nil {
		return fmt.Errorf("record the boot assessment: %w", err)
	}
	return nil
}
