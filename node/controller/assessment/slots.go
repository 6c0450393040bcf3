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

// Slots is the machine's operating system in two slots; *upgrade.Machine is one.
type Slots interface {
	// Booted returns upgrade.ErrNotBooted on a machine that is not started from a slot.
	Booted() (upgrade.Boot, error)
	// IsOnTrial says whether the running image has yet to prove good.
	IsOnTrial() (bool, error)
	// State looks at the slots, which takes a moment.
	State(ctx context.Context, verify bool) (upgrade.State, error)
	// PendingDigest is the digest of the image that is staged or armed, "" if none is. It is cheaper than State.
	PendingDigest() (string, error)
	// WithImage calls read with the root directory of an image that is staged or armed.
	WithImage(id string, read func(root string) error) error
	// MarkGood says that the running image is good. It may be said again.
	MarkGood(upgrade.Options) error
	// RecordBad notes why the running image is not.
	RecordBad(reason condition.Condition, o upgrade.Options) error
	// MarkInconclusive notes that the running image had its time, and was kept from proving good by others.
	MarkInconclusive(upgrade.Options) error
	// Arm has the next boot try an image that is on this machine's disk.
	Arm(ctx context.Context, id string, o upgrade.Options) (upgrade.Result, error)
	// MarkBooted says that the running image has started. maxTries is how often one on trial is, 1 to 9; 0: as before.
	MarkBooted(maxTries int) error
}

// assessedFile is there, in the run directory, once the running image needs no
// judge in this boot; muster-health.timer then rests.
const assessedFile = "image-assessed"

// hasGoodFallback tells whether there is another image that proved good and would be
// started when the running one is given up.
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

// rejectImage prepares the reboot that gives the running image up. It records the reason, or with a zero reason, that
// the image is not at fault. It returns errNoFallback if no other image is good: rebooting would only end in recovery.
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
	if err != nil { // that must not keep a dead image running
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

// errNoFallback says that no other slot holds an image that proved good.
var errNoFallback = errors.New("no other slot holds an image that proved good")

// MarkGoodWithoutSite is for a machine that belongs to no site: it reads its configuration,
// and more is not asked of its image.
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
		return fmt.Errorf("note that the image is judged: %w", err)
	}
	return nil
}
