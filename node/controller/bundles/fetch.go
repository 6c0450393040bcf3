package bundles

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/node/bundlestore"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade/image"
)

// Stager writes an application to the store; staging.Client implements it.
type Stager interface {
	StageApplication(ctx context.Context, a rollout.Application, seed bool, rate int64, progress func(image.Progress)) error
}

// Fetcher stages the applications that the site keeps and this node lacks, the most urgent first.
type Fetcher struct {
	controller.Env

	Site   controller.SnapshotSource
	Store  bundlestore.Store
	Stager Stager

	mu       sync.Mutex
	failures map[string]failure // by the bundle's digest
	active   rollout.Application
	step     progress.Step
}

// failure is the last attempt to stage a bundle.
type failure struct {
	problem condition.Condition
	at      time.Time
	backoff time.Duration
}

const (
	// minBackoff and maxBackoff limit the time between two attempts for one bundle.
	minBackoff, maxBackoff = 10 * time.Second, 160 * time.Second
	// obsoleteCheckInterval is how often a running fetch checks that the site still keeps its bundle.
	obsoleteCheckInterval = 5 * time.Second
)

// Info implements [controller.Controller].
func (*Fetcher) Info() controller.Info {
	return controller.Info{
		Name: "bundle-fetch", Description: "Stages the site's applications in the node's bundle store.",
		Scope: controller.Member, Period: 30 * time.Second,
		WatchesPeers: true,
	}
}

// Reconcile stages one application. It blocks while it does, so [Mirror] reports the conditions.
func (f *Fetcher) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	kept := s.RolloutState.KeptApplications()
	next, found := f.begin(kept)
	if !found {
		return nil, nil
	}
	err := f.fetch(ctx, s, next)
	f.mu.Lock()
	f.active = rollout.Application{}
	f.step = progress.Step{}
	if err != nil {
		f.Log.Warn("cannot stage the site's application", "version", next.Version, "error", err)
		f.failures[next.Bundle] = failure{
			problem: condition.ApplicationStagingFailed.New("version", next.Version, "error", err),
			at:      time.Now(), backoff: min(max(2*f.failures[next.Bundle].backoff, minBackoff), maxBackoff),
		}
	} else {
		delete(f.failures, next.Bundle)
	}
	f.mu.Unlock()
	f.Changed()
	return nil, nil
}

// begin selects the application to stage now, and forgets the failures that no longer matter.
func (f *Fetcher) begin(kept []rollout.Application) (next rollout.Application, found bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	failures := map[string]failure{}
	for _, a := range kept {
		if f.Store.HasBundle(a.Bundle) {
			continue
		}
		last, hasFailed := f.failures[a.Bundle]
		if hasFailed {
			failures[a.Bundle] = last
		}
		if !found && time.Since(last.at) >= last.backoff {
			next = a
			found = true
		}
	}
	f.failures = failures
	f.active = next
	return next, found
}

// fetch stages an application. It also returns nil if it was cancelled, or if the site dropped the application.
func (f *Fetcher) fetch(ctx context.Context, s *site.Snapshot, a rollout.Application) error {
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		defer cancel()
		f.waitUntilObsolete(ctx, a)
	})
	seed := s.State.Roles[s.Self].IsMaster()
	rate := s.Settings.Strategy.LimitRate
	err := f.Stager.StageApplication(ctx, a, seed, rate, func(p image.Progress) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.step.Update(time.Now(), p.Step, p.Done, p.Total)
	})
	if ctx.Err() != nil {
		return nil
	}
	return err
}

func (f *Fetcher) waitUntilObsolete(ctx context.Context, a rollout.Application) {
	isSame := func(other rollout.Application) bool { return other.Bundle == a.Bundle }
	for process.Sleep(ctx, obsoleteCheckInterval) == nil {
		if s, err := f.Site.Snapshot(); err == nil && !slices.ContainsFunc(s.RolloutState.KeptApplications(), isSame) {
			return
		}
	}
}

// status returns why an application is not in the store: the last failure, if any, and the progress of an attempt.
func (f *Fetcher) status(a rollout.Application) (problem, activity condition.Condition) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.active.Bundle == a.Bundle {
		text := "starting"
		if f.step.Name != "" {
			text = f.step.Describe(time.Now())
		}
		activity = condition.ApplicationStaging.New("version", a.Version, "progress", text)
	}
	return f.failures[a.Bundle].problem, activity
}
