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
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller/restart"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/upgrade"
)

// JudgeConfig is what a Judge needs to know, and to be able to do.
type JudgeConfig struct {
	Slots            Slots
	StateDir, RunDir string
	// Deadline and Tries are upgrade.health_deadline and upgrade.tries of the configuration.
	Deadline time.Duration
	Tries    int
	// Observe looks at this node and at the others.
	Observe func(context.Context) Observation
	Check   *Check
	Restart func(context.Context) error // the machine
	// Note adds a sentence to what this node says of itself until its agent ends.
	Note    func(sentence string)
	Event   func(kind, what, reason string)
	Changed func()
	Log     *slog.Logger
}

// Judge decides whether the image that runs is good, and knows which one it is. A nil *Judge is that of a machine that
// was not started from a slot.
type Judge struct {
	JudgeConfig
	inventory *Inventory
	begun     time.Time

	// Only Run touches the fields below.
	told     bool // who started, and how often it may be tried
	looked   bool // at whether it is on trial
	onTrial  bool
	trial    judgement
	logged   string // how the node did, when that was last logged
	excused  bool   // in this boot
	rebooted time.Time
	stuck    time.Time // when the image was last bad and none was there to go back to

	mu      sync.Mutex
	verdict api.Verdict
	proved  bool // it is good, and this machine was well with it in this boot
	judged  bool // there is nothing more to say in this boot
}

// NewJudge finds out whether this machine runs from a slot, and returns nil if not.
func NewJudge(cfg JudgeConfig) *Judge {
	if cfg.Slots == nil {
		return nil
	}
	boot, err := cfg.Slots.Booted()
	if errors.Is(err, upgrade.ErrNotBooted) {
		return nil
	}
	if err != nil {
		cfg.Log.Error("the image that runs is not judged", "error", err)
		cfg.Note("it is not known which image runs, so it is not judged: " + sanitize.Line(err.Error()))
		return nil
	}
	inventory := &Inventory{slots: cfg.Slots, boot: boot, log: cfg.Log}
	return &Judge{JudgeConfig: cfg, inventory: inventory, begun: time.Now()}
}

// Inventory returns the slot inventory, which the Judge refreshes at startup and after a good verdict. It returns nil
// if the machine did not boot from a slot.
func (j *Judge) Inventory() *Inventory {
	if j == nil {
		return nil
	}
	return j.inventory
}

// Run observes, judges, and acts on what it finds. An image that is good already
// is only confirmed, which tells the boot loader that it may forget what fell
// back before.
func (j *Judge) Run(ctx context.Context) ([]string, error) {
	if err := j.introduce(ctx); err != nil {
		return nil, err
	}
	if j.Settled() {
		return nil, nil
	}
	if !j.looked {
		onTrial, err := j.Slots.IsOnTrial()
		if err != nil {
			return nil, fmt.Errorf("look whether the image is on trial: %w", err)
		}
		j.looked, j.onTrial = true, onTrial
		if !onTrial {
			if err := markJudged(j.RunDir); err != nil {
				return nil, err
			}
			j.say(api.VerdictGood)
		}
	}
	deadline := j.Deadline
	seen := j.Observe(ctx)
	if j.onTrial {
		seen = j.Check.Ask(ctx, seen)
	}
	verdict, why := j.trial.observe(time.Since(j.begun), seen, deadline)
	if _, how := seen.Condition(); j.onTrial && how != j.logged {
		j.logged = how
		j.Log.Info(api.LogAssessing, "image", j.inventory.boot.Image, "reason", how)
	}
	if j.onTrial && j.trial.excused >= deadline && !j.excused {
		err := j.Slots.MarkInconclusive(upgrade.Options{})
		j.excused = !errors.Is(err, upgrade.ErrBusy)
		if err != nil && j.excused {
			j.Log.Warn("it is not noted that the image is not to blame", "error", err)
		}
	}
	switch {
	case verdict == api.VerdictGood:
		return j.good(ctx, why)
	case !j.onTrial:
		return nil, nil
	case verdict == api.VerdictBad:
		return j.bad(ctx, why)
	}
	j.say(api.VerdictUndecided)
	return []string{j.name() + " is on trial: " + why}, nil
}

// introduce says once in a boot which image was started, and tells the boot
// loader how often it may try one.
func (j *Judge) introduce(ctx context.Context) error {
	if j.told {
		return nil
	}
	// While an upgrade or a reset is at work it goes without saying: the judge says it again.
	if err := j.Slots.MarkBooted(j.Tries); err != nil && !errors.Is(err, upgrade.ErrBusy) {
		j.Log.Warn("the boot loader counts this start as one that failed", "error", err)
		j.Note("the boot loader could not be told that this machine has started, and takes the other slot after some more starts: " + sanitize.Line(err.Error()))
	}
	j.inventory.Refresh(ctx)
	for _, problem := range j.inventory.boot.Problems {
		j.Note("while this machine started: " + sanitize.Line(problem))
	}
	path := filepath.Join(j.StateDir, "booted")
	before, err := os.ReadFile(path)
	if err != nil || string(before) != j.inventory.boot.Image {
		if err := durable.WriteFile(path, []byte(j.inventory.boot.Image), 0o600); err != nil {
			j.Log.Warn("the image that runs is told of again at the next start", "error", err)
		}
		j.Event("image", "booted "+j.name(), upgrade.Digest(j.inventory.boot.Image))
	}
	j.told = true
	j.Changed()
	return nil
}

func (j *Judge) good(ctx context.Context, why string) ([]string, error) {
	err := j.Slots.MarkGood(upgrade.Options{})
	if errors.Is(err, upgrade.ErrBusy) {
		if !j.onTrial { // the site waits for that, and a fetch may take hours
			j.wellNow()
		}
		return []string{j.name() + " proved good, which is noted when the upgrade at work is done"}, nil
	}
	if err != nil && j.onTrial {
		// The boot loader may know it already, and only the story of it be missing.
		if onTrial, unknown := j.Slots.IsOnTrial(); unknown == nil {
			j.onTrial = onTrial
		}
	}
	if !j.onTrial { // others need not wait for the story
		j.wellNow()
	}
	if err == nil {
		err = markJudged(j.RunDir)
	}
	if err != nil {
		return nil, err
	}
	if j.onTrial {
		j.Log.Info(api.LogGood, "image", j.inventory.boot.Image, "reason", why)
		j.Event("image", j.name()+" proved good", why)
	}
	j.inventory.Refresh(ctx)
	j.mu.Lock()
	j.judged, j.proved = true, true
	j.mu.Unlock()
	j.say(api.VerdictGood)
	return nil, nil
}

func (j *Judge) wellNow() {
	j.mu.Lock()
	j.proved = true
	j.mu.Unlock()
	j.say(api.VerdictGood)
}

// Settled tells whether the image that runs needs no judge any more.
func (j *Judge) Settled() bool {
	if j == nil || j.inventory.boot.Slot == upgrade.Recovery {
		return true
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.judged
}

// HasProved tells whether this machine is well with the image that runs, as far as that is judged.
func (j *Judge) HasProved() bool {
	if j == nil || j.inventory.boot.Slot == upgrade.Recovery {
		return true
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.proved
}

func (j *Judge) bad(ctx context.Context, why string) ([]string, error) {
	if !j.rebooted.IsZero() && time.Since(j.rebooted) < restart.RestartAgain {
		return []string{j.name() + " is bad, the machine restarts: " + why}, nil
	}
	j.say(api.VerdictBad)
	stays := j.name() + " is bad, and no other image that proved good is there to go back to: " + why
	if !j.stuck.IsZero() && time.Since(j.stuck) < restart.RestartAgain {
		return []string{stays}, nil // to look means to mount all slots
	}
	record := func() error { return j.Slots.RecordBad(why, upgrade.Options{}) }
	if j.trial.excused > 0 { // it goes, and nothing is held against it
		record = func() error { return j.Slots.MarkInconclusive(upgrade.Options{}) }
	}
	err := condemn(ctx, j.Slots, j.inventory.boot, record, func(ctx context.Context) error {
		// Before the restart, which ends the agent.
		j.Log.Error(api.LogBad+", the machine restarts", "image", j.inventory.boot.Image, "reason", why)
		j.Event("image", j.name()+" is bad, the machine restarts", why)
		return j.Restart(ctx)
	})
	if errors.Is(err, errNothingBetter) {
		j.stuck = time.Now()
		j.Log.Error(api.LogBad+", and no other that proved good is there to go back to", "image", j.inventory.boot.Image, "reason", why)
		return []string{stays}, nil
	}
	if err != nil {
		return nil, err
	}
	j.rebooted = time.Now()
	return []string{j.name() + " is bad, the machine restarts: " + why}, nil
}

// say changes what others are shown.
func (j *Judge) say(v api.Verdict) {
	j.mu.Lock()
	changed := j.verdict != v
	j.verdict = v
	j.mu.Unlock()
	if changed {
		j.Changed()
	}
}

// name is how a person knows the image.
func (j *Judge) name() string {
	version := j.inventory.runningVersion()
	if version == "" {
		version = j.inventory.boot.Image[:min(12, len(j.inventory.boot.Image))]
	}
	return fmt.Sprintf("the image %s in the %s slot", version, j.inventory.boot.Slot)
}

// Tell adds the contents of the slots and the verdict to the node's facts.
func (j *Judge) Tell(f *site.Facts) {
	if j == nil {
		return
	}
	f.Verdict = j.Verdict()
	j.inventory.addFacts(f)
}

// Verdict returns the current verdict on the running image.
func (j *Judge) Verdict() api.Verdict {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.verdict
}
