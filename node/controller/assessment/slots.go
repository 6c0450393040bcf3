package assessment

import (
	"context"
	"errors"
	"fmt"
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
const assessedFile = "image-judged"

// hasGoodFallback tells whether there is another image that proved good and would be
// started when the running one is given up.
func hasGoodFallback(s upgrade.State, boot upgrade.Boot) bool {
	for _, slot := range []string{upgrade.Active, upgrade.Passive} {
		other, ok := s.Slots[slot]
		if ok && slot != boot.Slot && other.Good && other.Problem == "" && other.Digest != upgrade.Digest(boot.Image) {
			return true
		}
	}
	return false
}

// rejectAndReboot records why the running image is bad and restarts the machine, for the
// boot loader to count. It does not restart a machine that has nothing better:
// that would only end in recovery, which helps nobody.
func rejectAndReboot(
	ctx context.Context, slots Slots, boot upgrade.Boot, record func() error, reboot func(context.Context) error,
) error {
	state, err := slots.State(ctx, false)
	if err != nil {
		return fmt.Errorf("look for an image to go back to: %w", err)
	}
	if !hasGoodFallback(state, boot) {
		return errNoFallback
	}
	// Best effort: a reason that cannot be written must not keep a dead image running.
	recordErr := record()
	if errors.Is(recordErr, upgrade.ErrBusy) {
		return recordErr // an upgrade of recovery or a reset is at work, which ends
	}
	if err := reboot(ctx); err != nil {
		return errors.Join(err, recordErr)
	}
	return nil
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
