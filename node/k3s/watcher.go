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
	// pollStarting and pollReady pace the questions to the API server, pollLeft
	// that to systemd whether K3s runs that this agent did not start.
	pollStarting = time.Second
	pollReady    = 10 * time.Second
	pollLeft     = time.Minute
	// silentFor is how long a server must not have answered to count as one that serves
	// nobody. It is longer than etcd takes to elect a leader: while another master's K3s
	// restarts, this one's API server may be silent, too.
	silentFor = time.Minute
	// rewordPause is how often a state may be another by its sentence alone: everybody
	// hears of it, and the disk.
	rewordPause = time.Minute
)

// watcher looks at K3s again and again, and keeps what it saw.
type watcher struct {
	root     string
	units    systemd
	changed  notify.Notifier
	cancel   context.CancelFunc
	watching sync.WaitGroup
	wake     chan struct{}

	mu      sync.Mutex
	spec    *Spec // what K3s is to be; nil: nobody has said yet
	version string
	state   State
	joining joining
	// registered is as K3s was since it started.
	registered registration
	ends       ends // those of a restart by Muster included
	// served is when the server here last answered, or was first to be asked.
	served time.Time
	// turn counts what makes earlier observations worthless: a State from before
	// a wipe would speak of the old cluster.
	turn int
}

// begin starts the background work, which runs until end.
func (w *watcher) begin(log *slog.Logger) {
	ctx, cancel := context.WithCancel(context.Background())
	w.cancel = cancel
	w.watching.Go(func() { w.watch(ctx) })
	w.watching.Go(func() { syncSQLite(ctx, w.root, log) })
}

func (w *watcher) end() {
	w.cancel()
	w.watching.Wait()
}

// State implements Distro.
func (w *watcher) State() State {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state
}

// Changed implements Distro.
func (w *watcher) Changed() <-chan struct{} { return w.changed.Changed() }

// since returns how far K3s is with the server that it is to join, whether the cluster has lost this node's Node, and
// whether the server here answers, or did so a moment ago.
func (w *watcher) since(join string, now time.Time) (joins joining, lost, serves bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.spec == nil {
		// Until now watch has not asked the server. The first Apply may come long after this driver began, for example
		// after a slow download: a server that was not asked is not one that serves nobody.
		w.served = now
	}
	return w.joining.through(join, now), w.registered.lost(now), now.Sub(w.served) < silentFor
}

// applied takes note of what K3s is to be from now on, and of what only Apply knows: Version, Outdated, TokenEpoch and
// Datastore.
func (w *watcher) applied(spec Spec, starts bool, joins joining, told State) {
	w.mu.Lock()
	before := w.spec
	first := before == nil
	begins := starts || first || before.Role != spec.Role
	if begins {
		if !first {
			w.forget()
		}
		if !first && before.Role != spec.Role {
			w.ends = ends{}
		}
		// An agent's K3s that runs already was told nobody knows which server.
		joins = joining{
			server: spec.joins(), since: time.Now(), named: time.Now(), moved: !starts && first && spec.Role == Agent,
		}
	}
	w.joining, w.spec, w.version = joins, &spec, told.Version
	was := w.state
	w.state.Outdated, w.state.TokenEpoch, w.state.Datastore = told.Outdated, told.TokenEpoch, told.Datastore
	changed := w.state != was
	w.mu.Unlock()
	if changed {
		w.changed.Notify()
	}
	if begins || before.NodeName != spec.NodeName {
		w.poke()
	}
}

// damaged takes note of what is wrong with the datastore, until K3s is stopped to mend that.
func (w *watcher) damaged(why string) {
	w.mu.Lock()
	w.state.Datastore.Damaged = why
	w.mu.Unlock()
	w.changed.Notify()
}

// stopped takes note that K3s is to be nothing.
func (w *watcher) stopped() {
	w.mu.Lock()
	w.spec, w.ends = nil, ends{}
	w.forget()
	w.mu.Unlock()
	w.changed.Notify()
	w.poke()
}

// forget drops what was observed. The caller holds mu.
func (w *watcher) forget() {
	w.turn++
	w.state, w.registered, w.served = State{}, registration{}, time.Time{}
}

// poke makes watch look now.
func (w *watcher) poke() {
	select {
	case w.wake <- struct{}{}:
	default: // it will look anyway
	}
}

func (w *watcher) watch(ctx context.Context) {
	o := &observer{root: w.root, timeout: observeTimeout}
	defer o.close()
	var worded time.Time // when the state was last another
	for {
		w.mu.Lock()
		spec, version, turn, ends := w.spec, w.version, w.turn, w.ends
		w.mu.Unlock()
		var now State
		if spec == nil {
			now = w.left(ctx)
		} else {
			now, ends = w.look(ctx, o, *spec, ends)
			now.Version = version
		}
		w.mu.Lock()
		now.Outdated, now.TokenEpoch = w.state.Outdated, w.state.TokenEpoch // Apply's
		if now.Datastore = w.state.Datastore; now.Serving {
			now.Datastore.Damaged = "" // K3s is the authority
		} else if now.Datastore.Damaged != "" {
			now.Waiting = ErrDamaged.Error() + ": " + now.Datastore.Damaged
			if ends.words != "" {
				now.Waiting += ". K3s last exited with: " + ends.words
			}
		}
		if reworded := w.state; now.Waiting != "" && reworded.Waiting != "" && time.Since(worded) < rewordPause {
			if reworded.Waiting = now.Waiting; reworded == now {
				now = w.state // a port or a time in it is another
			}
		}
		changed := now != w.state && turn == w.turn && ctx.Err() == nil
		if changed {
			w.state, worded = now, time.Now()
		}
		if turn == w.turn {
			w.ends = ends
			w.registered = w.registered.look(now, time.Now())
			if spec != nil && o.heard {
				w.joining = w.joining.heard(time.Now())
			}
			if now.Serving {
				w.served = time.Now()
			}
		}
		w.mu.Unlock()
		if changed {
			w.changed.Notify()
		}
		pause := pollReady
		switch {
		case spec == nil:
			pause = pollLeft
		case !now.NodeReady:
			pause = pollStarting
		}
		timer := time.NewTimer(pause)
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

// left is what can be said before the first Apply: whether an earlier agent left
// K3s running.
func (w *watcher) left(ctx context.Context) State {
	for _, role := range []Role{Server, Agent} {
		if running, err := w.units.running(ctx, role); err == nil && running {
			return State{Running: true, Waiting: "K3s runs on while the agent finds out what this node is"}
		}
	}
	return State{}
}

func (w *watcher) look(ctx context.Context, o *observer, spec Spec, before ends) (State, ends) {
	running, restarts, err := w.units.look(ctx, spec.Role)
	if err != nil {
		return State{Waiting: err.Error()}, before
	}
	now := State{Waiting: "K3s is not running; it is started again shortly, its log says why it ended"}
	if running {
		now = o.look(ctx, spec.Role, spec.NodeName)
		now.Running, now.Certificate = true, certificateOf(w.root, spec.Role)
		if now.Waiting == noCertificates {
			now.Waiting = cmp.Or(o.dates.look(ctx, spec.Join, time.Now()), noCertificates)
		} else {
			o.dates = dates{}
		}
		if now.Serving && spec.goesOnAlone() && now.CAHash != spec.CAHash {
			// Other masters discard their data in favour of a server that serves, so this one must not count.
			now.Serving, now.NodeReady = false, false
			now.Waiting = fmt.Sprintf("K3s runs a cluster with the CA %.12s, but the site's cluster has the CA %.12s. "+
				"Restore a snapshot of the site's cluster: `muster cluster snapshot list` lists them", now.CAHash, spec.CAHash)
		}
	}
	return before.look(now, spec.Role, restarts, time.Now(), func() string { return w.units.lastWords(ctx, spec.Role) })
}
