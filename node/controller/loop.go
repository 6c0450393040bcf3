package controller

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/backoff"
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
	// minAlignedPause keeps the short pauses of a failover or a probe exact.
	minAlignedPause = 5 * time.Second
)

// retryPolicy is the backoff after an error.
var retryPolicy = backoff.Policy{Min: time.Second, Max: 30 * time.Second}

// SnapshotSource supplies snapshots; *site.Watcher implements it. With an error, the snapshot has the records that could be decoded.
type SnapshotSource interface {
	Snapshot() (*site.Snapshot, error)
}

// Loop runs controllers, each in a goroutine, and keeps their latest results.
type Loop struct {
	// Staging wakes the controllers that set [Controller.WatchesStaging].
	Staging notify.Notifier
	// Peers signals a change of other nodes' facts, liveness or connections. Those are the changes whose number grows
	// with the site, so they wake only the controllers that may depend on them: those that read them from the snapshot
	// in their last run, have no snapshot, set [Controller.WatchesPeers] or are waiting for something.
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
	Controller

	site      SnapshotSource
	stop      context.CancelFunc
	result    Result // written under Loop.mu
	failures  int
	lastError string
}

// NewLoop returns a loop that runs its controllers after each notification of changed.
func NewLoop(changed *notify.Notifier, log *slog.Logger) *Loop {
	return &Loop{changed: changed, log: log, started: time.Now()}
}

// Start runs the controllers until ctx is cancelled, and adds them to group. If s is nil, they get no snapshot.
func (l *Loop) Start(ctx context.Context, group *sync.WaitGroup, s SnapshotSource, controllers ...Controller) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range controllers {
		c.Period = cmp.Or(c.Period, DefaultPeriod)
		if s == nil {
			c.Input = NoSnapshot
		}
		ctx, stop := context.WithCancel(ctx)
		r := &runner{Controller: c, site: s, stop: stop}
		l.running = append(l.running, r)
		group.Go(func() {
			defer l.remove(r)
			l.run(ctx, r)
		})
	}
}

// StopDisruptive permanently cancels the [Controller.Disruptive] controllers. It does not wait for them.
func (l *Loop) StopDisruptive() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.running {
		if r.Disruptive {
			r.stop()
		}
	}
}

func (l *Loop) run(ctx context.Context, r *runner) {
	if r.Close != nil {
		defer r.Close()
	}
	for {
		// Subscribe before the run, so that a change during it is not missed.
		changed, peers := l.changed.Changed(), l.Peers.Changed()
		var staging <-chan struct{}
		if r.WatchesStaging {
			staging = l.Staging.Changed()
		}
		start := time.Now()
		pause, needsPeers := l.reconcile(ctx, r)
		debounce := min(max(Debounce, debounceFactor*time.Since(start)), maxDebounce)
		earliest := time.Now().Add(cmp.Or(r.MinInterval, debounce))
		if !needsPeers {
			peers = nil
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-peers:
		case <-staging:
		case <-time.After(pause):
		}
		if ctx.Err() != nil || process.Sleep(ctx, time.Until(earliest)) != nil {
			return
		}
	}
}

// reconcile runs the controller once, if the node is in its scope and has its input. It returns the time until the next
// run if nothing changes, and whether a notification of [Loop.Peers] must end that time.
func (l *Loop) reconcile(ctx context.Context, r *runner) (pause time.Duration, needsPeers bool) {
	var (
		s         *site.Snapshot
		readPeers atomic.Bool
		err       error
	)
	if r.Input != NoSnapshot {
		s, err = r.site.Snapshot()
		s = s.Track(&readPeers)
	}
	if r.Scope.Includes != nil && !r.Scope.Includes(s) {
		l.reset(r)
		return l.align(DefaultPeriod), readPeers.Load()
	}
	if err != nil && r.Input == CompleteSnapshot {
		l.store(r, Result{Conditions: condition.LedgerRecordUnreadable.New("error", err).List()})
		return l.align(r.Period), false
	}
	l.runs.Add(1)
	result, err := r.Reconciler.Reconcile(ctx, s)
	pause = cmp.Or(result.Next, l.align(r.Period))
	if result.Next >= minAlignedPause {
		pause -= time.Since(l.started) % pause // like align, but never late
	}
	switch {
	case ctx.Err() != nil:
		return 0, false
	case err != nil:
		result.Conditions = append(slices.Clip(result.Conditions), failure(r.Name, err))
		pause = min(l.countFailure(ctx, r, err), cmp.Or(result.Next, r.Period))
	default:
		r.failures = 0
	}
	l.store(r, result)

	// What a controller waits for may depend on a peer indirectly, like a request that needs a connection.
	isWaiting := len(result.Conditions) > 0 || result.Next > 0
	mayReadPeers := s == nil || r.WatchesPeers || readPeers.Load()
	return pause, isWaiting || mayReadPeers
}

// align returns a pause of about one period. Controllers with the same period run together, so that an idle machine
// wakes up less often.
func (l *Loop) align(period time.Duration) time.Duration {
	pause := period - time.Since(l.started)%period
	if pause < period/2 {
		pause += period
	}
	return pause
}

// countFailure logs an error, as a warning only the first time, and returns the backoff.
func (l *Loop) countFailure(ctx context.Context, r *runner, err error) time.Duration {
	level := slog.LevelWarn
	if r.failures > 0 && err.Error() == r.lastError {
		level = slog.LevelDebug
	}
	r.failures++
	r.lastError = err.Error()
	delay := retryPolicy.Delay(r.failures)
	l.log.Log(ctx, level, "reconcile failed", "controller", r.Name, "error", err, "retry", delay)
	return delay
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

// store replaces a controller's result, and has the node's facts published if it changes them.
func (l *Loop) store(r *runner, result Result) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if result.Facts == nil {
		result.Facts = r.result.Facts
	} else if !reflect.DeepEqual(result.ReportedFacts(), r.result.ReportedFacts()) {
		l.changed.Notify()
	}
	r.result = result
}

// reset discards the result and the state of a controller whose scope excludes this node.
func (l *Loop) reset(r *runner) {
	if state, ok := r.Reconciler.(interface{ reset() }); ok {
		state.reset()
	}
	r.failures = 0
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.result.Facts != nil {
		l.changed.Notify()
	}
	r.result = Result{}
}

func (l *Loop) remove(r *runner) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.running = slices.DeleteFunc(l.running, func(other *runner) bool { return other == r })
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
		all = append(all, r.result.Conditions...)
	}
	return all
}

// ReportFacts adds the facts that the running controllers have returned.
func (l *Loop) ReportFacts(f *site.Facts) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range l.running {
		if r.result.Facts != nil {
			r.result.Facts(f)
		}
	}
}
