// Package fetcher downloads what this node lacks of its site's releases: the OS image of a rollout, and the applications
// that the site keeps, also on a node that joined later or lost its store.
//
// An OS image goes to the staged slot, and is not booted until the node holds the restart lease. While a nearby master
// is still verifying the next image, the [Fetcher] prefetches it, so that the rollout can start sooner. An application
// goes to the bundle store.
package fetcher

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/store"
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

// Stager writes an OS image to the staged slot, and an application to the bundle store; [staging.Client] implements it.
type Stager interface {
	Stage(ctx context.Context, source string, rate int64, catchUp bool, progress func(image.Progress)) (upgrade.Result, error)
	StageApplication(ctx context.Context, a rollout.Application, seed bool, rate int64, progress func(image.Progress)) error
}

// Peers are the other nodes; imageshare.Peers implements it.
type Peers interface {
	// NextImage returns the image that a nearby master fetches for the next rollout, or the zero value.
	NextImage(*site.Snapshot) site.NextImage
}

// Fetcher stages the OS image of a rollout and the site's applications. It runs one download at a time, the most urgent
// first.
type Fetcher struct {
	controller.Env

	Assessor *assessment.BootAssessor
	// Inventory is nil on a machine without slots, which fetches only applications.
	Inventory *assessment.Inventory
	Slots     assessment.Slots
	Store     store.Store
	Site      controller.SnapshotSource
	Stager    Stager
	Peers     Peers
	Preload   *Preloader

	staged string // digest of the OS image that the Fetcher staged last; only Reconcile uses it

	active atomic.Pointer[job]

	mu   sync.Mutex
	jobs []*job // the most urgent first
	step progress.Step
}

// job is an OS image or an application that the node lacks.
type job struct {
	site.NextImage

	version     string
	application rollout.Application // zero for an OS image
	// prefetch means that a master is still checking the image, so failures are not reported.
	prefetch bool
	// isTarget means that the rollout needs it, and attempt is [rollout.State.Attempt].
	isTarget bool
	attempt  uint64
	// catchUp is the result of [rollout.Input.IsCatchUp] for an OS image.
	catchUp bool

	failures staging.Attempts
}

// obsoleteCheckInterval is how often a running download checks that it is still the most urgent one.
const obsoleteCheckInterval = 5 * time.Second

// Reconcile runs one download, and preloads the staged OS image. It blocks while it does, so other controllers report
// its conditions, from [Fetcher.Status] and [Fetcher.ApplicationStatus].
func (f *Fetcher) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	if next := f.nextJob(s); next != nil {
		f.finish(next, f.fetch(ctx, s, next))
	}
	if f.Inventory != nil && f.Preload.IsPending(f.Inventory.Staged()) {
		f.Preload.run(ctx, f.Inventory.Staged())
	}
	return controller.Result{}, nil
}

// nextJob updates the jobs, and returns the one to run now, or nil. Retries come after first attempts and take turns,
// so that a failing download starves no other.
func (f *Fetcher) nextJob(s *site.Snapshot) (next *job) {
	// Pods may be waiting for an application. This reads the disk, so it must not hold the lock that the facts need.
	wanted := append(f.applicationJobs(s), f.imageJobs(s)...)
	if s.RolloutState.HaltReason.Has(condition.ReleaseCorrupt) { // one node has found that out for all
		wanted = slices.DeleteFunc(wanted, func(j *job) bool { return j.isTarget })
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for i, j := range wanted {
		j.attempt = s.RolloutState.Attempt
		if at := slices.IndexFunc(f.jobs, j.isSame); at >= 0 {
			j = f.jobs[at]
			wanted[i] = j
		}
		if j.failures.IsDue() && (next == nil || j.failures.RetryAt.Before(next.failures.RetryAt)) {
			next = j
		}
	}
	if slices.ContainsFunc(f.jobs, func(j *job) bool { return j.failures.Count > 0 && !slices.Contains(wanted, j) }) {
		f.Changed() // its problem has gone
	}
	f.jobs = wanted
	return next
}

func (j *job) isSame(other *job) bool {
	return j.NextImage == other.NextImage && j.attempt == other.attempt && j.catchUp == other.catchUp
}

// applicationJobs returns the applications that this node lacks.
func (f *Fetcher) applicationJobs(s *site.Snapshot) (jobs []*job) {
	active := f.active.Load()
	for _, a := range s.RolloutState.KeptApplications() {
		isActive := active != nil && active.Digest == a.Bundle // a master goes on to store the other platforms
		if isActive || !f.Store.HasBundle(a.Bundle) {
			jobs = append(jobs, &job{
				NextImage: site.NextImage{Digest: a.Bundle, Source: a.Source, LimitRate: s.Settings.Strategy.LimitRate},
				version:   a.Version, application: a, isTarget: a.Bundle == s.RolloutState.Target.Digest,
			})
		}
	}
	return jobs
}

// fetch runs a job. It also returns nil if the job was cancelled. The download then resumes from the cache, if at all.
func (f *Fetcher) fetch(ctx context.Context, s *site.Snapshot, j *job) (err error) {
	f.active.Store(j)
	download, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		defer cancel()
		f.waitUntilObsolete(download, j)
	})
	if j.application.IsZero() {
		err = f.stageImage(download, j)
		if !f.Inventory.Has(j.Digest) { // the image may be quarantined now
			f.Inventory.Refresh(ctx)
		}
	} else {
		err = f.Stager.StageApplication(download, j.application, s.IsMaster(), j.LimitRate, f.showProgress)
	}
	if download.Err() != nil {
		return nil
	}
	return err
}

// waitUntilObsolete returns when the site no longer needs j or a more urgent job has arrived, or when ctx is done.
func (f *Fetcher) waitUntilObsolete(ctx context.Context, j *job) {
	for process.Sleep(ctx, obsoleteCheckInterval) == nil {
		if s, err := f.Site.Snapshot(); err == nil {
			if next := f.nextJob(s); next == nil || next.Digest != j.Digest {
				return
			}
		}
	}
}

func (f *Fetcher) showProgress(p image.Progress) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.step.Update(time.Now(), p.Step, p.Done, p.Total)
}

// finish records the outcome of an attempt.
func (f *Fetcher) finish(j *job, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.active.Store(nil)
	f.step = progress.Step{}
	before := j.problem()
	if err == nil {
		j.failures = staging.Attempts{}
		f.Changed() // the other nodes wait for it
		return
	}
	j.failures.Fail(err)
	if problem := j.problem(); !problem.Equal(before) {
		f.Log.Warn("cannot stage the site's image", "code", problem.Code, "error", problem.String())
		f.Changed()
	}
}

// problem returns why the last attempt failed, or the zero condition.
func (j *job) problem() condition.Condition {
	switch err, final := j.failures.Err, j.failures.FinalFailure(j.version); {
	case err == nil, j.prefetch:
		return condition.Condition{}
	case !final.IsZero():
		return final
	case !j.application.IsZero():
		return condition.ApplicationStagingFailed.New("version", j.version, "error", err)
	case errors.Is(err, errNoSource):
		return condition.ImageSourceUnknown.New("image", j.version)
	default:
		return staging.Condition(j.version, err)
	}
}

// state returns the last problem of an application's job, or of the OS image's if a is zero. While the job runs, it also
// returns its progress.
func (f *Fetcher) state(a rollout.Application) (problem condition.Condition, progress string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	at := slices.IndexFunc(f.jobs, func(j *job) bool { return j.application.Bundle == a.Bundle })
	if at < 0 {
		return problem, ""
	}
	if active := f.active.Load(); active != nil && active.Digest == f.jobs[at].Digest && f.step.Name != "" {
		progress = f.step.Describe(time.Now())
	}
	return f.jobs[at].problem(), progress
}

// Status returns the progress of the OS image with this version, else why its last attempt failed, else that it is about
// to be staged. It is for the local node only, because it changes every second.
func (f *Fetcher) Status(version string) condition.Condition {
	problem, progress := f.state(rollout.Application{})
	switch {
	case f.Preload.isRunning.Load():
		return condition.TypeRolloutProgressing.Pending("K3s is importing the container images of the next OS image.")
	case progress == "" && !problem.IsZero():
		return problem
	}
	return condition.TypeRolloutProgressing.Pending("Downloading image {image}: {progress}.",
		"image", version, "progress", cmp.Or(progress, "starting"))
}

// Problem returns why the last attempt to stage the OS image failed, or the zero condition.
func (f *Fetcher) Problem() condition.Condition {
	problem, _ := f.state(rollout.Application{})
	return problem
}

// ApplicationStatus returns why an application is not in the store: its last failure, and the progress of an attempt.
func (f *Fetcher) ApplicationStatus(a rollout.Application) (problem, activity condition.Condition) {
	problem, progress := f.state(a)
	if progress != "" {
		activity = condition.TypeRolloutProgressing.Pending("Downloading application {version}: {progress}.",
			"version", a.Version, "progress", progress)
	}
	return problem, activity
}

// ReportFacts adds whether the node has given up on the rollout's target. That can change during a run, which may
// take hours.
func (f *Fetcher) ReportFacts(facts *site.Facts) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, j := range f.jobs {
		if j.isTarget && rollout.IsFinalFailure(j.problem()) {
			facts.Rollout.FailedAttempt = j.attempt
		}
	}
}
