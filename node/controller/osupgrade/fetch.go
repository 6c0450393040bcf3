package osupgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/controller/assessment"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// Stager writes an image to the staged slot; [staging.Client] implements it.
type Stager interface {
	Stage(ctx context.Context, source string, rate int64, progress func(image.Progress)) (upgrade.Result, error)
}

// Peers are the other nodes; imageshare.Peers implements it.
type Peers interface {
	// NextImage returns the image that a nearby master fetches for the next rollout, or the zero value.
	NextImage(*site.Snapshot) site.NextImage
}

// Fetcher stages the image of a rollout while the node keeps running. The staged image is not booted until the node
// holds the restart lease. While a nearby master is still verifying the next image, the Fetcher prefetches it, so that
// the rollout can start sooner.
type Fetcher struct {
	controller.Env

	Assessor  *assessment.BootAssessor
	Inventory *assessment.Inventory
	Slots     assessment.Slots
	Site      controller.SnapshotSource
	Stager    Stager
	Peers     Peers
	Preload   *Preloader

	// Only Reconcile uses these.
	failedJob fetchJob
	failedAt  time.Time
	staged    string // digest of the image that the Fetcher staged last

	mu       sync.Mutex
	activity activity
	problem  condition.Condition
}

// activity is what a Fetcher is doing. The zero value is idle.
type activity struct {
	preloading bool
	image      string // the version or digest that is being staged
	step       progress.Step
}

const (
	// fetchRetryInterval is the least time between two attempts. Every change in the site starts a run, and an attempt
	// is expensive for the source.
	fetchRetryInterval = 20 * time.Second
	// obsoleteCheckInterval is how often a running fetch checks that its image is still wanted.
	obsoleteCheckInterval = 5 * time.Second
)

var (
	errNoSource       = errors.New("the site has no source for the image")
	errStagedManually = errors.New("a manually staged image is kept until this image becomes the rollout target")
)

// fetchJob is an image to stage.
type fetchJob struct {
	site.NextImage

	version string
	// prefetch means that a master is still checking the image, so failures are not reported.
	prefetch bool
}

// Info implements [controller.Controller].
func (f *Fetcher) Info() controller.Info {
	return controller.Info{
		Name: "image-fetch", Description: "Stages the OS image of a rollout, and preloads its container images.",
		Scope: controller.Member, Period: 30 * time.Second, WatchesStaging: true,
		WatchesPeers: true,
	}
}

// Reconcile stages the image that this node lacks, and preloads the staged one. It blocks while it does, so the
// conditions come from [Fetcher.Status] instead.
func (f *Fetcher) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	if f.Inventory == nil {
		return nil, nil
	}
	f.fetchWanted(ctx, s)
	if staged := f.Inventory.Staged(); f.Preload.isPending(staged) {
		f.setActivity(func(a *activity) { a.preloading = true })
		f.Preload.run(ctx, staged)
		f.setActivity(func(a *activity) { a.preloading = false })
	}
	return nil, nil
}

// Status returns the progress of the current attempt, else why the last one failed, else that the image with this
// version is about to be staged. It is for the local node only, because it changes every second.
func (f *Fetcher) Status(version string) condition.Condition {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.activity.preloading:
		return condition.ImagePreloading.New()
	case f.activity.image != "":
		return condition.ImageStaging.New("image", f.activity.image, "progress", f.activity.step.Describe(time.Now()))
	case !f.problem.IsZero():
		return f.problem
	}
	return condition.ImageStaging.New("image", version, "progress", "starting")
}

// Problem returns why the last attempt failed, or the zero condition. It changes only when an attempt finishes.
func (f *Fetcher) Problem() condition.Condition {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.problem
}

// fetchWanted returns when the image is staged, could not be staged, or is no longer wanted.
func (f *Fetcher) fetchWanted(ctx context.Context, s *site.Snapshot) {
	job := f.nextJob(s)
	if job.Digest == "" {
		f.finish(condition.Condition{})
		return
	}
	if f.failedJob == job && time.Since(f.failedAt) < fetchRetryInterval {
		return
	}
	err := f.fetch(ctx, job)
	if ctx.Err() != nil {
		return
	}
	if !f.Inventory.Has(job.Digest) { // the image may be quarantined now
		f.Inventory.Refresh(ctx)
	}
	if err == nil {
		f.finish(condition.Condition{})
		f.Changed() // the other nodes wait for it
		return
	}
	f.failedJob, f.failedAt = job, time.Now()
	switch {
	case job.prefetch:
		f.Log.Debug("cannot prefetch the next image", "error", err)
		f.finish(condition.Condition{})
	case errors.Is(err, errNoSource):
		f.finish(condition.ImageSourceUnknown.New("image", job.version))
	default:
		f.finish(staging.Condition(job.version, err))
	}
}

// nextJob returns the image that this node should stage, or the zero value.
func (f *Fetcher) nextJob(s *site.Snapshot) (job fetchJob) {
	if !f.Inventory.Loaded() {
		return fetchJob{}
	}
	// Nothing may be staged during boot assessment. An unhealthy node with a good image may stage a fix.
	if !f.Assessor.IsSettled() && f.Assessor.Verdict() != api.VerdictGood {
		return fetchJob{}
	}
	at := rollout.MachineProgress(s.Rollout(time.Now()), string(s.Self))
	if at.Step == rollout.Restarting && f.hasRolledBackFrom(at.Image.Digest) {
		return fetchJob{} // the node keeps its lease until it is healthy, but the image is not lost
	}
	switch at.Step {
	case rollout.Staging, rollout.CatchingUp, rollout.Draining, rollout.Restarting: // the staged image may be lost by now
		job.Digest, job.Source, job.version = at.Image.Digest, s.RolloutState.Source(at.Image.Digest), at.Image.Version
		job.LimitRate = s.Settings.Strategy.LimitRate
	case rollout.Done: // no staged image waits for a lease
		job = fetchJob{NextImage: f.Peers.NextImage(s), prefetch: true}
	}
	if job.Digest == "" || f.Inventory.Has(job.Digest) {
		return fetchJob{}
	}
	return job
}

// hasRolledBackFrom reports whether the node has tried an image that it does not run. Such an image is quarantined only
// once the assessment of the running one is complete.
func (f *Fetcher) hasRolledBackFrom(digest string) bool {
	wasTried := f.Inventory.LastChange().Image == digest && !f.Inventory.Has(digest)
	return f.Inventory.IsQuarantined(digest) || (wasTried && !f.Assessor.IsSettled())
}

// fetch stages the image. It also returns nil if the image became obsolete meanwhile.
func (f *Fetcher) fetch(ctx context.Context, job fetchJob) error {
	// The inventory may be stale, because `muster rollout start` and `muster os upgrade` also stage images.
	if pending, err := f.Slots.PendingDigest(); err != nil || pending != f.Inventory.Staged() {
		f.Inventory.Refresh(ctx)
	}
	if f.Inventory.Has(job.Digest) {
		f.staged = job.Digest
		return nil
	}
	stagedManually := f.Inventory.Staged() != "" && f.Inventory.Staged() != f.staged
	if job.prefetch && stagedManually {
		return errStagedManually
	}
	if job.Source == "" {
		return errNoSource
	}
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		defer cancel()
		f.waitUntilObsolete(ctx, job)
	})
	result, err := f.Stager.Stage(ctx, job.Source, job.LimitRate, func(p image.Progress) {
		f.setActivity(func(a *activity) {
			a.image = cmp.Or(job.version, job.Digest)
			a.step.Update(time.Now(), p.Step, p.Done, p.Total)
		})
	})
	if err != nil && ctx.Err() != nil {
		return nil
	}
	if err != nil {
		return err
	}
	if upgrade.Digest(result.ID) != job.Digest {
		return fmt.Errorf("%s resolves to %s (%.19s) on this machine, but the site's target is %.19s",
			job.Source, result.Version, upgrade.Digest(result.ID), job.Digest)
	}
	if result.Slot == upgrade.Staged {
		f.Inventory.RecordStaged(result)
	} else {
		f.Inventory.Refresh(ctx)
	}
	if !f.Inventory.Has(job.Digest) {
		return fmt.Errorf("the image is in the %s slot, but cannot be selected; see `muster os status`", result.Slot)
	}
	f.staged = job.Digest
	return nil
}

// waitUntilObsolete returns when the rollout was stopped or has another image, or when ctx is done.
func (f *Fetcher) waitUntilObsolete(ctx context.Context, job fetchJob) {
	for process.Sleep(ctx, obsoleteCheckInterval) == nil {
		if s, err := f.Site.Snapshot(); err == nil && f.nextJob(s).Digest != job.Digest {
			return
		}
	}
}

// setActivity records what the Fetcher is doing, for [Fetcher.Status].
func (f *Fetcher) setActivity(update func(*activity)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	update(&f.activity)
}

// finish records the outcome of an attempt.
func (f *Fetcher) finish(problem condition.Condition) {
	f.mu.Lock()
	changed := !f.problem.Equal(problem)
	f.activity, f.problem = activity{}, problem
	f.mu.Unlock()
	if !changed {
		return
	}
	if !problem.IsZero() {
		f.Log.Warn("cannot stage the site's image", "code", problem.Code, "error", problem.String())
	}
	f.Changed()
}
