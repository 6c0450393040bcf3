package k3s

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/notify"
)

const (
	// startingPollInterval and readyPollInterval pace the polls of the API server. unmanagedPollInterval paces the
	// checks for a K3s that this agent did not start.
	startingPollInterval  = time.Second
	readyPollInterval     = 10 * time.Second
	unmanagedPollInterval = time.Minute
	// unresponsiveTimeout is how long a server must be unresponsive before it is considered down. It exceeds an etcd
	// leader election, because the local API server may stall while another master's K3s restarts.
	unresponsiveTimeout = time.Minute
	// messageUpdateInterval is the least time between two changes of State.Unready alone. Each change is gossiped and
	// written to disk, and an error can contain a port or a time.
	messageUpdateInterval = time.Minute
)

// watcher polls K3s and stores its state.
type watcher struct {
	root    string
	units   systemd
	changed notify.Notifier
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	wake    chan struct{}

	mu      sync.Mutex
	spec    *Spec // nil before the first Apply and after a stop
	version string
	state   State
	join    joinState
	// registered covers the time since K3s started.
	registered registration
	crashes    crashLoop // not reset when Muster restarts K3s
	// lastServed is when the local server last responded, or when polling began.
	lastServed time.Time
	// generation increases whenever earlier observations become invalid. For example, a State from before a wipe
	// describes the old cluster.
	generation int
}

// start starts the background goroutines, which run until shutdown.
func (w *watcher) start(log *slog.Logger) {
	ctx, cancel := context.WithCancel(context.Background())
	w.cancel = cancel
	w.wg.Go(func() { w.watch(ctx) })
	w.wg.Go(func() { syncSQLite(ctx, w.root, w, log) })
}

func (w *watcher) shutdown() {
	w.cancel()
	w.wg.Wait()
}

// State implements Distro.
func (w *watcher) State() State {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state
}

// Changed implements Distro.
func (w *watcher) Changed() <-chan struct{} { return w.changed.Changed() }

// progress returns the state of the join, whether this node's Node object is lost, and whether the local server has
// responded recently.
func (w *watcher) progress(join string, now time.Time) (joinStatus joinState, lost, serves bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.spec == nil {
		// watch has not polled the server yet. The first Apply may come long after the driver started, for example
		// after a slow download, and a server that was never polled must not be considered down.
		w.lastServed = now
	}
	return w.join.withTarget(join, now), w.registered.isLost(now), now.Sub(w.lastServed) < unresponsiveTimeout
}

// setApplied records the applied spec, and the fields that only Apply knows: Version, RestartReason, TokenEpoch,
// UsesMirror and Datastore.
func (w *watcher) setApplied(spec Spec, starting bool, joinStatus joinState, applied State) {
	w.mu.Lock()
	before := w.spec
	first := before == nil
	isNew := starting || first || before.Role != spec.Role
	if isNew {
		if !first {
			w.resetLocked()
		} else if starting {
			// A poll may have seen the K3s that Apply has just started, and taken it for an earlier agent's.
			w.generation++
			w.state = State{}
		}
		if !first && before.Role != spec.Role {
			w.crashes = crashLoop{}
		}
		// If a K3s agent is already running, it is unknown which server it was started with.
		joinStatus = joinState{
			server: spec.joinTarget(), since: time.Now(), lastAssigned: time.Now(), serverChanged: !starting && first && spec.Role == Agent,
		}
	}
	w.join, w.spec, w.version = joinStatus, &spec, applied.Version
	was := w.state
	w.state.RestartReason, w.state.TokenEpoch, w.state.Datastore = applied.RestartReason, applied.TokenEpoch, applied.Datastore
	w.state.UsesMirror = applied.UsesMirror
	changed := !w.state.equal(was)
	w.mu.Unlock()
	if changed {
		w.changed.Notify()
	}
	if isNew || before.NodeName != spec.NodeName {
		w.trigger()
	}
}

// setCorruption records damage to the datastore, until K3s is stopped or serves.
func (w *watcher) setCorruption(err error) {
	w.mu.Lock()
	w.state.Datastore.Corruption = err
	w.mu.Unlock()
	w.changed.Notify()
}

// setStopped records that K3s is stopped.
func (w *watcher) setStopped() {
	w.mu.Lock()
	w.spec, w.crashes = nil, crashLoop{}
	w.resetLocked()
	w.mu.Unlock()
	w.changed.Notify()
	w.trigger()
}

// resetLocked drops what was observed. The caller holds mu.
func (w *watcher) resetLocked() {
	w.generation++
	w.state, w.registered, w.lastServed = State{}, registration{}, time.Time{}
}

// trigger makes watch poll now.
func (w *watcher) trigger() {
	select {
	case w.wake <- struct{}{}:
	default: // a poll is already pending
	}
}

func (w *watcher) watch(ctx context.Context) {
	o := &observer{root: w.root, timeout: observeTimeout}
	defer o.close()
	var lastChange time.Time // of the state
	for {
		w.mu.Lock()
		spec, version, generation, crashes := w.spec, w.version, w.generation, w.crashes
		w.mu.Unlock()
		var now State
		if spec == nil {
			now = w.observeUnmanaged(ctx)
		} else {
			now, crashes = w.observe(ctx, o, *spec, crashes)
			now.Version = version
			now.PodsReported = o.podsReported
			now.LeaseSeenAt = o.lease.seenAt
		}
		w.mu.Lock()
		now.RestartReason, now.TokenEpoch = w.state.RestartReason, w.state.TokenEpoch // set by Apply
		now.UsesMirror = w.state.UsesMirror
		if now.Datastore = w.state.Datastore; now.Serving {
			now.Datastore.Corruption = nil // a serving K3s disproves the finding
		} else if err := now.Datastore.Corruption; err != nil {
			now.Unready = condition.DatastoreCorrupt.New("error", err, "exit_error", crashes.lastError())
		}
		if time.Since(lastChange) < messageUpdateInterval && differsOnlyInReason(w.state, now) {
			now = w.state
		}
		changed := !now.equal(w.state) && generation == w.generation && ctx.Err() == nil
		if changed {
			w.state, lastChange = now, time.Now()
		}
		if generation == w.generation {
			w.crashes = crashes
			w.state.LeaseSeenAt = now.LeaseSeenAt
			w.registered = w.registered.observe(now, time.Now())
			if spec != nil && o.apiResponded {
				w.join = w.join.withResponse(time.Now())
			}
			if now.Serving {
				w.lastServed = time.Now()
			}
		}
		w.mu.Unlock()
		if changed {
			w.changed.Notify()
		}
		interval := readyPollInterval
		switch {
		case spec == nil:
			interval = unmanagedPollInterval
		case !now.NodeReady, !now.PodsReported:
			interval = startingInterval(o.statusCost)
		}
		timer := time.NewTimer(interval)
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case <-w.wake:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// startingInterval returns the pause between polls of a starting K3s, given how long systemctl took. The agent has a
// higher CPU weight than K3s, so on a slow machine a fixed pace would take the CPU that K3s needs to start.
func startingInterval(statusCost time.Duration) time.Duration {
	return min(max(startingPollInterval, 10*statusCost), readyPollInterval)
}

// differsOnlyInReason reports whether both states are unready, and are otherwise equal. A missing CNI is
// more than a reason, because restarts depend on it.
func differsOnlyInReason(before, now State) bool {
	if before.Unready.IsZero() || now.Unready.IsZero() || before.LacksOnlyCNI() != now.LacksOnlyCNI() {
		return false
	}
	before.Unready = now.Unready
	return before.equal(now)
}

// observeUnmanaged returns the state before the first Apply: whether an earlier agent left K3s running.
func (w *watcher) observeUnmanaged(ctx context.Context) State {
	for _, role := range []Role{Server, Agent} {
		if running, err := w.units.isRunning(ctx, role); err == nil && running {
			return State{Running: true, Unready: condition.TypeNodeStarting.Pending(
				"K3s keeps running while the agent determines this node's role.")}
		}
	}
	return State{}
}

func (w *watcher) observe(ctx context.Context, o *observer, spec Spec, before crashLoop) (State, crashLoop) {
	start := time.Now()
	pid, restarts, err := w.units.status(ctx, spec.Role)
	o.statusCost = time.Since(start)
	if err != nil {
		return State{Unready: condition.K3sStatusUnknown.New("error", err)}, before
	}
	now := State{Unready: condition.K3sNotRunning.New("unit", shortUnitName(spec.Role))}
	if pid != 0 {
		o.pid = pid
		now = o.observe(ctx, spec.Role, spec.NodeName)
		now.Running, now.Certificate = true, readCertValidity(w.root, spec.Role)
		if now.Unready.Code == condition.K3sStarting {
			now.Unready = condition.First(o.clock.check(ctx, spec.ServerURL, time.Now()), now.Unready)
		} else {
			o.clock = clockCheck{}
		}
		if now.Serving && spec.resumesAlone() && now.CAHash != spec.CAHash {
			// This server has another cluster's CA. Do not report it as serving, or the other masters would discard
			// their data and join it.
			now.Serving, now.NodeReady = false, false
			actual, expected := fmt.Sprintf("%.12s", now.CAHash), fmt.Sprintf("%.12s", spec.CAHash)
			now.Unready = condition.K3sClusterMismatch.New("actual", actual, "expected", expected)
		}
	}
	return before.observe(now, spec.Role, restarts, time.Now(), func() string { return w.units.exitReason(ctx, spec.Role) })
}
