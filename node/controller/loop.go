package controller

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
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
	// Peers signals a change of other nodes' facts, liveness or connections. Those are the changes whose number grows
	// with the site, so they wake only the controllers that may depend on them: those that read them from the snapshot
	// in their last run, have no snapshot, set [Info.WatchesPeers] or are waiting for something.
	Peers notify.Notifier

	runs    atomic.Uint64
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

// result is the outcome of one run.
type result struct {
	conditions condition.List
	err        error
	// period is the time until the next run if nothing changes, and err is nil.
	period time.Duration
	// needsPeers means that a notification of [Loop.Peers] starts the next run.
	needsPeers bool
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
		changed, peers := l.changed.Changed(), l.Peers.Changed()
		var staging <-chan struct{}
		if r.info.WatchesStaging {
			staging = l.Staging.Changed()
		}
		start := time.Now()
		res := l.reconcile(ctx, r)
		if ctx.Err() != nil {
			return
		}
		debounce := min(max(Debounce, debounceFactor*time.Since(start)), maxDebounce)
		earliest := time.Now().Add(cmp.Or(r.info.MinInterval, debounce))
		l.record(r, res.conditions, res.err)
		if !res.needsPeers {
			peers = nil
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-peers:
		case <-staging:
		case <-time.After(l.nextRun(ctx, r, res)):
		}
		if process.Sleep(ctx, time.Until(earliest)) != nil {
			return
		}
	}
}

// reconcile runs the controller once, if it is in scope and has its input.
func (l *Loop) reconcile(ctx context.Context, r *runner) result {
	var (
		s         *site.Snapshot
		readPeers atomic.Bool
	)
	if r.info.TakesSnapshot() {
		current, err := r.site.Snapshot()
		if err != nil && r.info.Input == CompleteSnapshot {
			return result{conditions: condition.LedgerRecordUnreadable.New("error", err).List(), period: r.info.Period}
		}
		if r.info.Scope == Coordinator && !current.IsCoordinator() {
			return result{period: IdlePeriod}
		}
		s = current.Track(&readPeers)
	}
	l.runs.Add(1)
	res := result{period: r.info.Period}
	res.conditions, res.err = r.controller.Reconcile(ctx, s)

	// What a controller waits for may depend on a peer indirectly, like a request that needs a connection.
	isWaiting := res.err != nil || len(res.conditions) > 0 || r.isPolling()
	if idler, ok := r.controller.(Idler); ok && !isWaiting {
		if isWaiting = !idler.IsIdle(s); !isWaiting {
			res.period = max(res.period, IdlePeriod)
		}
	}
	mayReadPeers := s == nil || r.info.WatchesPeers || readPeers.Load()
	res.needsPeers = mayReadPeers || isWaiting
	return res
}

func (r *runner) isPolling() bool {
	p, ok := r.controller.(Poller)
	return ok && p.IsPolling()
}

// nextRun returns the time until the next run if nothing changes. It logs an error, as a warning only the first time.
func (l *Loop) nextRun(ctx context.Context, r *runner, res result) time.Duration {
	period, err := res.period, res.err
	if err == nil {
		r.backoff, r.lastError = 0, ""
		if r.isPolling() {
			return cmp.Or(r.info.PollInterval, PollInterval)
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

// Runs returns how often controllers have run.
func (l *Loop) Runs() uint64 { return l.runs.Load() }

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
