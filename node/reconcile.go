package node

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/internal/notify"
	"github.com/muster-edge/muster/internal/process"
)

// reconciler owns one thing of the node and makes it what facts and decisions
// say it should be. run is called after every change, and without one about once
// per every; it must be idempotent, and says in sentences what it waits for.
type reconciler struct {
	name  string
	every time.Duration
	// rest is the least time between two runs: while a site is busy, changes come many times a second. Zero chooses
	// the rest by how long the last run took (settleShare).
	rest time.Duration
	// staging says that run reads how far nodes are with fetching and staging an image. Such a change wakes no other
	// reconciler ([soleSite.FactCache.Revision]).
	staging bool
	run     func(context.Context) (waiting []string, err error)
}

const (
	// settle lets changes that come together be handled together. Where that takes long the pause is settleShare times
	// as long, up to settleMax: the machine is busy with something else.
	settle      = 50 * time.Millisecond
	settleShare = 10
	settleMax   = time.Second
	// machineRest is the rest of the reconcilers that examine the machine.
	machineRest = 2 * time.Second
	// retryFirst and retryMax bound the pause after an error.
	retryFirst = time.Second
	retryMax   = 30 * time.Second
)

// loop runs reconcilers and remembers what each of them waits for.
type loop struct {
	changed *notify.Notifier
	staging notify.Notifier // see reconciler.staging
	log     *slog.Logger
	begun   time.Time

	mu      sync.Mutex
	order   []string
	waiting map[string][]string
	errors  map[string]error
	notes   []string
}

func newLoop(changed *notify.Notifier, log *slog.Logger) *loop {
	return &loop{changed: changed, log: log, begun: time.Now(), waiting: map[string][]string{}, errors: map[string]error{}}
}

// start runs r until ctx ends; group waits for it.
func (l *loop) start(ctx context.Context, group *sync.WaitGroup, r reconciler) {
	l.mu.Lock()
	l.order = append(l.order, r.name)
	l.mu.Unlock()
	group.Go(func() {
		defer l.forget(r.name)
		retry := retryFirst
		logged := "" // the error that goes on
		for {
			changed := l.changed.Changed()
			var staging <-chan struct{}
			if r.staging {
				staging = l.staging.Changed()
			}
			began := time.Now()
			waiting, err := r.run(ctx)
			rested := time.Now().Add(cmp.Or(r.rest, min(max(settle, settleShare*time.Since(began)), settleMax)))
			if ctx.Err() != nil {
				return
			}
			l.record(r.name, waiting, err)
			// Those of one pace run together: an idle machine wakes up less often.
			pause := r.every - time.Since(l.begun)%r.every
			if pause < r.every/2 { // a change had it run a moment ago
				pause += r.every
			}
			if err != nil {
				level := slog.LevelDebug
				if text := err.Error(); text != logged {
					level, logged = slog.LevelWarn, text
				}
				l.log.Log(ctx, level, "reconcile failed", "reconciler", r.name, "error", err, "retry", retry)
				pause, retry = min(retry, r.every), min(2*retry, retryMax)
			} else {
				retry, logged = retryFirst, ""
			}
			select {
			case <-ctx.Done():
				return
			case <-changed:
			case <-staging:
			case <-time.After(pause):
			}
			if process.Sleep(ctx, time.Until(rested)) != nil {
				return
			}
		}
	})
}

func (l *loop) record(name string, waiting []string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiting[name], l.errors[name] = waiting, err
}

// forget drops what a reconciler that has ended waited for.
func (l *loop) forget(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.order = slices.DeleteFunc(l.order, func(n string) bool { return n == name })
	delete(l.waiting, name)
	delete(l.errors, name)
}

// note adds a sentence that holds until the agent ends.
func (l *loop) note(sentence string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Contains(l.notes, sentence) {
		l.notes = append(l.notes, sentence)
	}
}

// sentences returns what all reconcilers wait for, in the order in which they
// were started.
func (l *loop) sentences() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := slices.Clone(l.notes)
	for _, name := range l.order {
		all = append(all, l.waiting[name]...)
		if err := l.errors[name]; err != nil {
			all = append(all, name+": "+err.Error())
		}
	}
	return all
}
