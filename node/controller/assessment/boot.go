package assessment

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/upgrade"
)

// BootConfig holds the settings and dependencies of a BootAssessor.
type BootConfig struct {
	controller.Env

	Slots            Slots
	StateDir, RunDir string
	// Deadline and MaxTries are upgrade.health_deadline and upgrade.tries of the configuration.
	Deadline time.Duration
	MaxTries int
	// MenuPassword is the hash in install.grub_options.password.
	MenuPassword string
	Node         Observer
	Host         Rebooter
	Check        *HealthCheck
}

// Observer observes the node and its peers.
type Observer interface {
	Observe(context.Context) Observation
}

// Rebooter reboots the machine.
type Rebooter interface {
	Reboot(context.Context) error
}

// BootAssessor marks the running image as good once the node is healthy with it, or reboots the machine so that GRUB
// falls back. A machine that did not boot from a slot has a nil *BootAssessor.
type BootAssessor struct {
	BootConfig
	inventory *Inventory
	startedAt time.Time

	// Only Reconcile uses the fields below.
	bootRecorded       bool
	bootProblems       condition.List
	trialChecked       bool // onTrial has been read
	onTrial            bool
	assessor           assessor
	lastReason         condition.Condition // as last logged
	markedInconclusive bool                // the image has been marked as inconclusive in this boot
	rebootedAt         time.Time
	noFallbackAt       time.Time // when a search of the slots last found no good image

	mu      sync.Mutex
	verdict api.Verdict
	passed  bool // the image is good, and the node has been healthy with it in this boot
	settled bool // nothing is left to do in this boot
}

// NewBootAssessor returns nil if the machine did not boot from a slot.
func NewBootAssessor(cfg BootConfig) (*BootAssessor, error) {
	if cfg.Slots == nil {
		return nil, nil
	}
	boot, err := cfg.Slots.Booted()
	if errors.Is(err, upgrade.ErrNotBooted) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	inventory := &Inventory{slots: cfg.Slots, boot: boot, log: cfg.Log}
	return &BootAssessor{BootConfig: cfg, inventory: inventory, startedAt: time.Now()}, nil
}

// Inventory returns the slot inventory, which the BootAssessor refreshes at startup and after the image has passed. It
// returns nil if the machine did not boot from a slot.
func (a *BootAssessor) Inventory() *Inventory {
	if a == nil {
		return nil
	}
	return a.inventory
}

// Reconcile assesses the running image. An image that is already marked good is not assessed again, only confirmed. If
// the machine fell back to it from a new image, that confirmation quarantines the new image.
func (a *BootAssessor) Reconcile(ctx context.Context, _ *site.Snapshot) (controller.Result, error) {
	if !a.bootRecorded {
		a.recordBoot(ctx)
	}
	if a.IsSettled() {
		return controller.Result{Conditions: a.bootProblems}, nil
	}
	conditions, err := a.assess(ctx)
	return controller.Result{Conditions: slices.Concat(a.bootProblems, conditions), Next: a.assessor.period()}, err
}

func (a *BootAssessor) assess(ctx context.Context) (condition.List, error) {
	if !a.trialChecked {
		onTrial, err := a.Slots.IsOnTrial()
		if err != nil {
			return nil, fmt.Errorf("check whether the image's health check is pending: %w", err)
		}
		a.trialChecked, a.onTrial = true, onTrial
		if !onTrial {
			if err := markAssessed(a.RunDir); err != nil {
				return nil, err
			}
			a.setVerdict(api.VerdictGood)
		}
	}
	o := a.Node.Observe(ctx)
	if a.onTrial {
		o = a.Check.Apply(ctx, o)
	}
	r := a.assessor.assess(imagePolicy(a.Deadline), time.Since(a.startedAt), o)
	if a.onTrial {
		a.recordProgress(ctx, r.reason)
	}
	switch {
	case r.verdict == api.VerdictGood:
		return a.markGood(ctx, r.reason)
	case !a.onTrial:
		return nil, nil
	case r.verdict == api.VerdictBad:
		return a.rollBack(ctx, r)
	}
	a.setVerdict(api.VerdictUndecided)
	return r.explain(condition.ImageOnTrial.New("image", a.version())), nil
}

// recordProgress logs the reason whenever it changes. If the trial has spent its whole deadline waiting for other
// nodes, the image is marked as inconclusive, so that it is not quarantined if the machine runs out of boot attempts.
func (a *BootAssessor) recordProgress(ctx context.Context, reason condition.Condition) {
	if !reason.Equal(a.lastReason) {
		a.lastReason = reason
		logImage(ctx, a.Log, slog.LevelInfo, condition.ImageOnTrial, a.inventory.boot, reason)
	}
	if a.assessor.blocked >= a.Deadline && !a.markedInconclusive {
		err := a.Slots.MarkInconclusive(upgrade.Options{})
		a.markedInconclusive = !errors.Is(err, upgrade.ErrBusy)
		if err != nil && a.markedInconclusive {
			a.Log.Warn("cannot record the image's health check as inconclusive", "error", err)
		}
	}
}

// recordBoot records in the boot loader that the image has booted, how many attempts a new image gets, and the menu's
// password. It adds an event if the image differs from that of the last boot.
func (a *BootAssessor) recordBoot(ctx context.Context) {
	// ErrBusy means that an upgrade or a reset holds the lock. MarkGood then resets the boot counter later.
	if err := a.Slots.MarkBooted(a.MaxTries); err != nil && !errors.Is(err, upgrade.ErrBusy) {
		a.Log.Warn("cannot record the boot as successful", "error", err)
		a.bootProblems = append(a.bootProblems, condition.TypeBootFailed.Warning("This boot cannot be recorded as successful: "+
			"{error}. After a few more boots, the boot loader selects the other slot.", "error", sanitize.Line(err.Error())))
	}
	if err := a.Slots.SetMenuPassword(a.MenuPassword); err != nil {
		failed := condition.TypeConfigDrift.Warning(
			"install.grub_options.password cannot be applied to the boot menu: {error}.", "error", sanitize.Line(err.Error()))
		a.bootProblems = append(a.bootProblems, failed)
	}
	a.inventory.Refresh(ctx)
	for _, problem := range a.inventory.boot.Problems {
		a.bootProblems = append(a.bootProblems, condition.TypeBootFailed.Warning("The initramfs reported a problem: {problem}.",
			"problem", sanitize.Line(problem)))
	}
	path := filepath.Join(a.StateDir, "booted")
	previous, err := os.ReadFile(path)
	if err != nil || string(previous) != a.inventory.boot.Image {
		if err := durable.WriteFile(path, []byte(a.inventory.boot.Image), 0o600); err != nil {
			a.Log.Warn("cannot record the booted image; the boot event will be repeated", "error", err)
		}
		a.Event("image", "booted "+a.imageName(), upgrade.Digest(a.inventory.boot.Image))
	}
	a.bootRecorded = true
	a.Changed()
}

func (a *BootAssessor) markGood(ctx context.Context, reason condition.Condition) (condition.List, error) {
	err := a.Slots.MarkGood(upgrade.Options{})
	if errors.Is(err, upgrade.ErrBusy) {
		if !a.onTrial { // the site waits for this, and a fetch may take hours
			a.markPassed()
		}
		passed := condition.ImagePassed.New("image", a.version(), "slot", a.inventory.boot.Slot)
		return condition.List{passed, condition.TypeHealthCheckPending.Pending(
			"The result of the health check will be recorded when the upgrade in progress finishes.")}, nil
	}
	if err != nil && a.onTrial {
		// The boot loader may have the result even though writing the history failed.
		if onTrial, trialErr := a.Slots.IsOnTrial(); trialErr == nil {
			a.onTrial = onTrial
		}
	}
	if !a.onTrial { // other nodes need not wait for the history
		a.markPassed()
	}
	if err == nil {
		err = markAssessed(a.RunDir)
	}
	if err != nil {
		return nil, err
	}
	if a.onTrial {
		logImage(ctx, a.Log, slog.LevelInfo, condition.ImagePassed, a.inventory.boot, reason)
		a.Event("image", a.imageName()+" passed its health check", reason.String())
	}
	a.inventory.Refresh(ctx)
	a.mu.Lock()
	a.settled, a.passed = true, true
	a.mu.Unlock()
	a.setVerdict(api.VerdictGood)
	return nil, nil
}

func (a *BootAssessor) markPassed() {
	a.mu.Lock()
	a.passed = true
	a.mu.Unlock()
	a.setVerdict(api.VerdictGood)
}

// IsSettled reports whether the assessment of the running image is complete.
func (a *BootAssessor) IsSettled() bool {
	if a == nil || a.inventory.boot.Slot == upgrade.Recovery {
		return true
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.settled
}

// HasPassed reports whether the node has been healthy with the running image, or needs no assessment.
func (a *BootAssessor) HasPassed() bool {
	if a == nil || a.inventory.boot.Slot == upgrade.Recovery {
		return true
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.passed
}

// rollBack reboots the machine, which uses up one of the image's boot attempts.
func (a *BootAssessor) rollBack(ctx context.Context, r result) (condition.List, error) {
	boot := a.inventory.boot
	rebooting := r.explain(condition.ImageFailed.New("image", a.version(), "slot", boot.Slot))
	noFallback := r.explain(condition.ImageFailedWithoutFallback.New("image", a.version(), "slot", boot.Slot))
	if isRecent(a.rebootedAt) {
		return rebooting, nil
	}
	a.setVerdict(api.VerdictBad)
	if isRecent(a.noFallbackAt) {
		return noFallback, nil // a search mounts all slots
	}
	fault := r.reason
	if a.assessor.blocked > 0 {
		fault = condition.Condition{}
	}
	err := rejectImage(ctx, a.Slots, boot, fault, a.Log)
	if errors.Is(err, errNoFallback) {
		a.noFallbackAt = time.Now()
		logImage(ctx, a.Log, slog.LevelError, condition.ImageFailedWithoutFallback, boot, r.reason)
		return noFallback, nil
	}
	if err != nil {
		return nil, err
	}
	logImage(ctx, a.Log, slog.LevelError, condition.ImageFailed, boot, r.reason)
	a.Event("image", a.imageName()+" failed its health check; rebooting", r.reason.String())
	if err := a.Host.Reboot(ctx); err != nil {
		return nil, err
	}
	a.rebootedAt = time.Now()
	return rebooting, nil
}

// setVerdict updates the published verdict.
func (a *BootAssessor) setVerdict(v api.Verdict) {
	a.mu.Lock()
	changed := a.verdict != v
	a.verdict = v
	a.mu.Unlock()
	if changed {
		a.Changed()
	}
}

// version returns the version of the running image, or the start of its ID if it has none.
func (a *BootAssessor) version() string {
	return cmp.Or(a.inventory.runningVersion(), fmt.Sprintf("%.12s", a.inventory.boot.Image))
}

// imageName names the running image in events.
func (a *BootAssessor) imageName() string {
	return fmt.Sprintf("image %s in the %s slot", a.version(), a.inventory.boot.Slot)
}

// ReportFacts adds the contents of the slots and the verdict to the node's facts. A result cannot carry them: other
// controllers change the slots, and a bad verdict must be published before the same run reboots the machine.
func (a *BootAssessor) ReportFacts(f *site.Facts) {
	if a == nil {
		return
	}
	f.Verdict = a.Verdict()
	a.inventory.addFacts(f)
}

// Verdict returns the current verdict on the running image.
func (a *BootAssessor) Verdict() api.Verdict {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.verdict
}
