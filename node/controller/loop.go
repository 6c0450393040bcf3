package controller

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
)

const (
	// Debounce is the least pause after a run, so that a burst of changes is handled at once. After a slow run the pause
	// is debounceFactor times its duration, up to maxDebounce, because the machine is busy.
	Debounce       = 50 * time.Millisecond
	debounceFactor = 10
	maxDebounce    = time.Second
	// minRetry and maxRetry bound the exponential backoff after an error.
	minRetry = time.Second
	maxRetry = 30 * time.Second
)

// SnapshotSource supplies snapshots; *site.Watcher implements it. With an error, the snapshot has the records that could be decoded.
type SnapshotSource interface {
	Snapshot() (*site.Snapshot, error)
}

// Loop runs controllers, each in a goroutine, and keeps their latest conditions.
type Loop struct {
	// Staging wakes the controllers that set [Info.WatchesStaging].
	Staging notify.Notifier

	changed *notify.Notifier
	log     *slog.Logger
	started time.Time

	mu      sync.Mutex
	running []*runner
	sticky  condition.List
}

// runner is the state of one running controller.
type runner struct {
	controller Controller
	info       Info
	site       SnapshotSource
	conditions condition.List // guarded by Loop.mu
	backoff    time.Duration
	lastError  string
}

// NewLoop returns a loop that runs its controllers after each notification of changed.
func NewLoop(changed *notify.Notifier, log *slog.Logger) *Loop {
	return &Loop{changed: changed, log: log, started: time.Now()}
}

// Start runs the controllers until ctx is cancelled, and adds them to group. s may be nil for [Machine] controllers.
func (l *Loop) Start(ctx context.Context, group *sync.WaitGroup, s SnapshotSource, controllers ...Controller) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range controllers {
		r := &runner{controller: c, info: c.Info(), site: s}
		l.running = append(l.running, r)
		group.Go(func() {
			defer l.remove(r)
			l.run(ctx, r)
		})
	}
}

func (l *Loop) run(ctx context.Context, r *runner) {
	for {
		// Subscribe before the run, so that a change during it is not missed.
		changed := l.changed.Changed()
		var staging <-chan struct{}
		if r.info.WatchesStaging {
			staging = l.Staging.Changed()
		}
		start := time.Now()
		conditions, err := r.reconcile(ctx)
		if ctx.Err() != nil {
			return
		}
		debounce := min(max(Debounce, debounceFactor*time.Since(start)), maxDebounce)
		earliest := time.Now().Add(cmp.Or(r.info.MinInterval, debounce))
		l.record(r, conditions, err)
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-staging:
		case <-time.After(l.nextRun(ctx, r, err)):
		}
		if process.Sleep(ctx, time.Until(earliest)) != nil {
			return
		}
	}
}

// reconcile runs the controller once, if it is in scope and has its input.
func (r *runner) reconcile(ctx context.Context) (condition.List, error) {
	if r.info.Scope == Machine || r.info.Input == NoSnapshot {
		return r.controller.Reconcile(ctx, nil)
	}
	s, err := r.site.Snapshot()
	if err != nil && r.info.Input == CompleteSnapshot {
		return condition.LedgerRecordUnreadable.New("error", err).List(), nil
	}
	if r.info.Scope == Coordinator && !s.IsCoordinator() {
		return nil, nil
	}
	return r.controller.Reconcile(ctx, s)
}

// nextRun returns the time until the next run if nothing changes. It logs err, as a warning only the first time.
func (l *Loop) nextRun(ctx context.Context, r *runner, err error) time.Duration {
	period := r.info.Period
	if err == nil {
		r.backoff, r.lastError = 0, ""
		if p, ok := r.controller.(Poller); ok && p.IsPolling() {
			return PollInterval
		}
		// Controllers with the same period run together, so that an idle machine wakes up less often.
		pause := period - time.Since(l.started)%period
		if pause < period/2 {
			pause += period
		}
		return pause
	}
	r.backoff = min(max(minRetry, 2*r.backoff), maxRetry)
	level := slog.LevelDebug
	if text := err.Error(); text != r.lastError {
		level, r.lastError = slog.LevelWarn, text
	}
	l.log.Log(ctx, level, "reconcile failed", "controller", r.info.Name, "error", err, "retry", r.backoff)
	return min(r.backoff, period)
}

// failure returns the condition for a failed reconciliation. Errors that hit many controllers at once get dedicated
// codes, so that the condition for their common cause can suppress them without hiding unrelated failures.
func failure(name string, err error) condition.Condition {
	switch {
	case errors.Is(err, ledger.ErrNoQuorum):
		return condition.ControllerLacksQuorum.New("controller", name, "error", err)
	case errors.Is(err, syscall.ENOSPC):
		return condition.ControllerLacksSpace.New("controller", name, "error", err)
	}
	return condition.ControllerFailed.New("controller", name, "error", err)
}

func (l *Loop) record(r *runner, conditions condition.List, err error) {
	if err != nil {
		conditions = append(slices.Clip(conditions), failure(r.info.Name, err))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	r.conditions = conditions
}

func (l *Loop) remove(r *runner) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running = slices.DeleteFunc(l.running, func(other *runner) bool { return other == r })
}

// Running returns what the running controllers declare about themselves, in the order of their start.
func (l *Loop) Running() []Info {
	l.mu.Lock()
	defer l.mu.Unlock()
	var all []Info
	for _, r := range l.running {
		all = append(all, r.info)
	}
	return all
}

// Raise adds a condition that lasts until the agent exits.
func (l *Loop) Raise(c condition.Condition) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.ContainsFunc(l.sticky, c.Equal) {
		l.sticky = append(l.sticky, c)
	}
}

// Conditions returns the raised conditions, then those of the running controllers in the order of their start.
func (l *Loop) Conditions() condition.List {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := slices.Clone(l.sticky)
	for _, r := range l.running {
		all = append(all, r.conditions...)
	}
	return all
}
