package k3s

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/notify"
)

const (
	// startingPollInterval and readyPollInterval pace the questions to the API server, unmanagedPollInterval
	// that to systemd whether K3s runs that this agent did not start.
	startingPollInterval  = time.Second
	readyPollInterval     = 10 * time.Second
	unmanagedPollInterval = time.Minute
	// unresponsiveTimeout is how long a server must not have answered to count as one that serves
	// nobody. It is longer than etcd takes to elect a leader: while another master's K3s
	// restarts, this one's API server may be silent, too.
	unresponsiveTimeout = time.Minute
	// messageUpdateInterval is how often a state may be another by its sentence alone: everybody
	// hears of it, and the disk.
	messageUpdateInterval = time.Minute
)

// watcher looks at K3s again and again, and keeps what it saw.
type watcher struct {
	root    string
	units   systemd
	changed notify.Notifier
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	wake    chan struct{}

	mu      sync.Mutex
	spec    *Spec // what K3s is to be; nil: nobody has said yet
	version string
	state   State
	join    joinState
	// registered is as K3s was since it started.
	registered registration
	crashes    crashLoop // those of a restart by Muster included
	// lastServed is when the server here last answered, or was first to be asked.
	lastServed time.Time
	// generation counts what makes earlier observations worthless: a State from before
	// a wipe would speak of the old cluster.
	generation int
}

// start starts the background work, which runs until end.
func (w *watcher) start(log *slog.Logger) {
	ctx, cancel := context.WithCancel(context.Background())
	w.cancel = cancel
	w.wg.Go(func() { w.watch(ctx) })
	w.wg.Go(func() { syncSQLite(ctx, w.root, log) })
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

// progress returns how far K3s is with the server that it is to join, whether the cluster has lost this node's Node, and
// whether the server here answers, or did so a moment ago.
func (w *watcher) progress(join string, now time.Time) (joinStatus joinState, lost, serves bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.spec == nil {
		// Until now watch has not asked the server. The first Apply may come long after this driver began, for example
		// after a slow download: a server that was not asked is not one that serves nobody.
		w.lastServed = now
	}
	return w.join.withTarget(join, now), w.registered.isLost(now), now.Sub(w.lastServed) < unresponsiveTimeout
}

// setApplied takes note of what K3s is to be from now on, and of what only Apply knows: Version, RestartReason, TokenEpoch and
// Datastore.
func (w *watcher) setApplied(spec Spec, starting bool, joinStatus joinState, applied State) {
	w.mu.Lock()
	before := w.spec
	first := before == nil
	isNew := starting || first || before.Role != spec.Role
	if isNew {
		if !first {
			w.resetLocked()
		}
		if !first && before.Role != spec.Role {
			w.crashes = crashLoop{}
		}
		// An agent's K3s that runs already was told nobody knows which server.
		joinStatus = joinState{
			server: spec.joinTarget(), since: time.Now(), lastAssigned: time.Now(), serverChanged: !starting && first && spec.Role == Agent,
		}
	}
	w.join, w.spec, w.version = joinStatus, &spec, applied.Version
	was := w.state
	w.state.RestartReason, w.state.TokenEpoch, w.state.Datastore = applied.RestartReason, applied.TokenEpoch, applied.Datastore
	changed := w.state != was
	w.mu.Unlock()
	if changed {
		w.changed.Notify()
	}
	if isNew || before.NodeName != spec.NodeName {
		w.trigger()
	}
}

// setCorruption takes note of what is wrong with the datastore, until K3s is stopped to mend that.
func (w *watcher) setCorruption(reason string) {
	w.mu.Lock()
	w.state.Datastore.Corruption = reason
	w.mu.Unlock()
	w.changed.Notify()
}

// setStopped takes note that K3s is to be nothing.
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

// trigger makes watch look now.
func (w *watcher) trigger() {
	select {
	case w.wake <- struct{}{}:
	default: // it will look anyway
	}
}

func (w *watcher) watch(ctx context.Context) {
	o := &observer{root: w.root, timeout: observeTimeout}
	defer o.close()
	var lastChange time.Time // when the state was last another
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
		}
		w.mu.Lock()
		now.RestartReason, now.TokenEpoch = w.state.RestartReason, w.state.TokenEpoch // Apply's
		if now.Datastore = w.state.Datastore; now.Serving {
			now.Datastore.Corruption = "" // K3s is the authority
		} else if now.Datastore.Corruption != "" {
			now.Waiting = ErrCorrupt.Error() + ": " + now.Datastore.Corruption
			if crashes.exitReason != "" {
				now.Waiting += ". K3s last exited with: " + crashes.exitReason
			}
		}
		if reworded := w.state; now.Waiting != "" && reworded.Waiting != "" && time.Since(lastChange) < messageUpdateInterval {
			if reworded.Waiting = now.Waiting; reworded == now {
				now = w.state // a port or a time in it is another
			}
		}
		changed := now != w.state && generation == w.generation && ctx.Err() == nil
		if changed {
			w.state, lastChange = now, time.Now()
		}
		if generation == w.generation {
			w.crashes = crashes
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
		case !now.NodeReady:
			interval = startingPollInterval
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

// observeUnmanaged is what can be said before the first Apply: whether an earlier agent left
// K3s running.
func (w *watcher) observeUnmanaged(ctx context.Context) State {
	for _, role := range []Role{Server, Agent} {
		if running, err := w.units.isRunning(ctx, role); err == nil && running {
			return State{Running: true, Waiting: "K3s runs on while the agent finds out what this node is"}
		}
	}
	return State{}
}

func (w *watcher) observe(ctx context.Context, o *observer, spec Spec, before crashLoop) (State, crashLoop) {
	running, restarts, err := w.units.status(ctx, spec.Role)
	if err != nil {
		return State{Waiting: err.Error()}, before
	}
	now := State{Waiting: "K3s is not running; it is started again shortly, its log says why it ended"}
	if running {
		now = o.observe(ctx, spec.Role, spec.NodeName)
		now.Running, now.Certificate = true, readCertValidity(w.root, spec.Role)
		if now.Waiting == waitingForCertificates {
			now.Waiting = cmp.Or(o.clock.check(ctx, spec.ServerURL, time.Now()), waitingForCertificates)
		} else {
			o.clock = clockCheck{}
		}
		if now.Serving && spec.resumesAlone() && now.CAHash != spec.CAHash {
			// Other masters discard their data in favour of a server that serves, so this one must not count.
			now.Serving, now.NodeReady = false, false
			now.Waiting = fmt.Sprintf("K3s runs a cluster with the CA %.12s, but the site's cluster has the CA %.12s. "+
				"Restore a snapshot of the site's cluster: `muster cluster snapshot list` lists them", now.CAHash, spec.CAHash)
		}
	}
	return before.observe(now, spec.Role, restarts, time.Now(), func() string { return w.units.exitReason(ctx, spec.Role) })
}
