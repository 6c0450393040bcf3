package assessment

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/upgrade"
)

// BootConfig is what a BootAssessor needs to know, and to be able to do.
type BootConfig struct {
	Slots            Slots
	StateDir, RunDir string
	// Deadline and MaxTries are upgrade.health_deadline and upgrade.tries of the configuration.
	Deadline time.Duration
	MaxTries int
	// Observe looks at this node and at the others.
	Observe func(context.Context) Observation
	Check   *HealthCheck
	Reboot  func(context.Context) error // the machine
	// Warn adds a sentence to what this node says of itself until its agent ends.
	Warn    func(msg string)
	Event   func(kind, what, reason string)
	Changed func()
	Log     *slog.Logger
}

// BootAssessor decides whether the image that runs is good, and knows which one it is. A nil *Judge is that of a machine that
// was not started from a slot.
type BootAssessor struct {
	BootConfig
	inventory *Inventory
	startedAt time.Time

	// Only Run touches the fields below.
	bootRecorded bool // who started, and how often it may be tried
	trialChecked bool // at whether it is on trial
	onTrial      bool
	tracker      healthTracker
	lastReason   string // how the node did, when that was last logged
	excused      bool   // in this boot
	rebootedAt   time.Time
	noFallbackAt time.Time // when the image was last bad and none was there to go back to

	mu      sync.Mutex
	verdict api.Verdict
	passed  bool // it is good, and this machine was well with it in this boot
	settled bool // there is nothing more to say in this boot
}

// NewBootAssessor finds out whether this machine runs from a slot, and returns nil if not.
func NewBootAssessor(cfg BootConfig) *BootAssessor {
	if cfg.Slots == nil {
		return nil
	}
	boot, err := cfg.Slots.Booted()
	if errors.Is(err, upgrade.ErrNotBooted) {
		return nil
	}
	if err != nil {
		cfg.Log.Error("the image that runs is not judged", "error", err)
		cfg.Warn("it is not known which image runs, so it is not judged: " + sanitize.Line(err.Error()))
		return nil
	}
	inventory := &Inventory{slots: cfg.Slots, boot: boot, log: cfg.Log}
	return &BootAssessor{BootConfig: cfg, inventory: inventory, startedAt: time.Now()}
}

// Inventory returns the slot inventory, which the BootAssessor refreshes at startup and after a good verdict. It returns nil
// if the machine did not boot from a slot.
func (a *BootAssessor) Inventory() *Inventory {
	if a == nil {
		return nil
	}
	return a.inventory
}

// Run observes, judges, and acts on what it finds. An image that is good already
// is only confirmed, which tells the boot loader that it may forget what fell
// back before.
func (a *BootAssessor) Run(ctx context.Context) ([]string, error) {
	if err := a.recordBoot(ctx); err != nil {
		return nil, err
	}
	if a.IsSettled() {
		return nil, nil
	}
	if !a.trialChecked {
		onTrial, err := a.Slots.IsOnTrial()
		if err != nil {
			return nil, fmt.Errorf("look whether the image is on trial: %w", err)
		}
		a.trialChecked, a.onTrial = true, onTrial
		if !onTrial {
			if err := markAssessed(a.RunDir); err != nil {
				return nil, err
			}
			a.setVerdict(api.VerdictGood)
		}
	}
	deadline := a.Deadline
	obs := a.Observe(ctx)
	if a.onTrial {
		obs = a.Check.Apply(ctx, obs)
	}
	verdict, reason := a.tracker.observe(time.Since(a.startedAt), obs, deadline)
	if _, health := obs.Health(); a.onTrial && health != a.lastReason {
		a.lastReason = health
		a.Log.Info(api.LogAssessing, "image", a.inventory.boot.Image, "reason", health)
	}
	if a.onTrial && a.tracker.inconclusive >= deadline && !a.excused {
		err := a.Slots.MarkInconclusive(upgrade.Options{})
		a.excused = !errors.Is(err, upgrade.ErrBusy)
		if err != nil && a.excused {
			a.Log.Warn("it is not noted that the image is not to blame", "error", err)
		}
	}
	switch {
	case verdict == api.VerdictGood:
		return a.markGood(ctx, reason)
	case !a.onTrial:
		return nil, nil
	case verdict == api.VerdictBad:
		return a.rollBack(ctx, reason)
	}
	a.setVerdict(api.VerdictUndecided)
	return []string{a.imageName() + " is on trial: " + reason}, nil
}

// recordBoot says once in a boot which image was started, and tells the boot
// loader how often it may try one.
func (a *BootAssessor) recordBoot(ctx context.Context) error {
	if a.bootRecorded {
		return nil
	}
	// While an upgrade or a reset is at work it goes without saying: the judge says it again.
	if err := a.Slots.MarkBooted(a.MaxTries); err != nil && !errors.Is(err, upgrade.ErrBusy) {
		a.Log.Warn("the boot loader counts this start as one that failed", "error", err)
		a.Warn("the boot loader could not be told that this machine has started, and takes the other slot after some more starts: " + sanitize.Line(err.Error()))
	}
	a.inventory.Refresh(ctx)
	for _, problem := range a.inventory.boot.Problems {
		a.Warn("while this machine started: " + sanitize.Line(problem))
	}
	path := filepath.Join(a.StateDir, "booted")
	previous, err := os.ReadFile(path)
	if err != nil || string(previous) != a.inventory.boot.Image {
		if err := durable.WriteFile(path, []byte(a.inventory.boot.Image), 0o600); err != nil {
			a.Log.Warn("the image that runs is told of again at the next start", "error", err)
		}
		a.Event("image", "booted "+a.imageName(), upgrade.Digest(a.inventory.boot.Image))
	}
	a.bootRecorded = true
	a.Changed()
	return nil
}

func (a *BootAssessor) markGood(ctx context.Context, reason string) ([]string, error) {
	err := a.Slots.MarkGood(upgrade.Options{})
	if errors.Is(err, upgrade.ErrBusy) {
		if !a.onTrial { // the site waits for that, and a fetch may take hours
			a.markPassed()
		}
		return []string{a.imageName() + " proved good, which is noted when the upgrade at work is done"}, nil
	}
	if err != nil && a.onTrial {
		// The boot loader may know it already, and only the story of it be missing.
		if onTrial, trialErr := a.Slots.IsOnTrial(); trialErr == nil {
			a.onTrial = onTrial
		}
	}
	if !a.onTrial { // others need not wait for the story
		a.markPassed()
	}
	if err == nil {
		err = markAssessed(a.RunDir)
	}
	if err != nil {
		return nil, err
	}
	if a.onTrial {
		a.Log.Info(api.LogGood, "image", a.inventory.boot.Image, "reason", reason)
		a.Event("image", a.imageName()+" proved good", reason)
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

// IsSettled tells whether the image that runs needs no judge any more.
func (a *BootAssessor) IsSettled() bool {
	if a == nil || a.inventory.boot.Slot == upgrade.Recovery {
		return true
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.settled
}

// HasPassed tells whether this machine is well with the image that runs, as far as that is judged.
func (a *BootAssessor) HasPassed() bool {
	if a == nil || a.inventory.boot.Slot == upgrade.Recovery {
		return true
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.passed
}

func (a *BootAssessor) rollBack(ctx context.Context, reason string) ([]string, error) {
	if !a.rebootedAt.IsZero() && time.Since(a.rebootedAt) < restart.RetryInterval {
		return []string{a.imageName() + " is bad, the machine restarts: " + reason}, nil
	}
	a.setVerdict(api.VerdictBad)
	noFallback := a.imageName() + " is bad, and no other image that proved good is there to go back to: " + reason
	if !a.noFallbackAt.IsZero() && time.Since(a.noFallbackAt) < restart.RetryInterval {
		return []string{noFallback}, nil // to look means to mount all slots
	}
	record := func() error { return a.Slots.RecordBad(condition.Untyped.New("text", reason), upgrade.Options{}) }
	if a.tracker.inconclusive > 0 { // it goes, and nothing is held against it
		record = func() error { return a.Slots.MarkInconclusive(upgrade.Options{}) }
	}
	err := rejectAndReboot(ctx, a.Slots, a.inventory.boot, record, func(ctx context.Context) error {
		// Before the restart, which ends the agent.
		a.Log.Error(api.LogBad+", the machine restarts", "image", a.inventory.boot.Image, "reason", reason)
		a.Event("image", a.imageName()+" is bad, the machine restarts", reason)
		return a.Reboot(ctx)
	})
	if errors.Is(err, errNoFallback) {
		a.noFallbackAt = time.Now()
		a.Log.Error(api.LogBad+", and no other that proved good is there to go back to", "image", a.inventory.boot.Image, "reason", reason)
		return []string{noFallback}, nil
	}
	if err != nil {
		return nil, err
	}
	a.rebootedAt = time.Now()
	return []string{a.imageName() + " is bad, the machine restarts: " + reason}, nil
}

// setVerdict changes what others are shown.
func (a *BootAssessor) setVerdict(v api.Verdict) {
	a.mu.Lock()
	changed := a.verdict != v
	a.verdict = v
	a.mu.Unlock()
	if changed {
		a.Changed()
	}
}

// imageName is how a person knows the image.
func (a *BootAssessor) imageName() string {
	version := a.inventory.runningVersion()
	if version == "" {
		version = a.inventory.boot.Image[:min(12, len(a.inventory.boot.Image))]
	}
	return fmt.Sprintf("the image %s in the %s slot", version, a.inventory.boot.Slot)
}

// ReportFacts adds the contents of the slots and the verdict to the node's facts.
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
