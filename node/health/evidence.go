// Package health decides from recent evidence whether a site is healthy.
//
// Each node probes what it can see, and keeps the results as [Evidence], which expires. It sends them to the masters as
// a [Report], which expires too. An [Evaluator] combines the reports with the ledger and gossip. So a probe that hangs,
// a controller that has stopped and a node that has gone silent all end the verdict "healthy" without any further code.
//
// Reports are not facts. A fact never expires, and is written to disk first, so it could not report a hung disk.
//
// The probes are in package checks. docs/explanation/health.md describes them for users.
package health

import (
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

const (
	// Interval is the usual time between two successful probes.
	Interval = 30 * time.Second
	// RetryInterval is the time until the next probe while the last failure is recent.
	RetryInterval = 5 * time.Second
	// Grace is how long a success usually counts after the next probe has become due.
	Grace = 30 * time.Second
	// SuccessLifetime is how long a success usually counts in all. A failure can take that long to show.
	SuccessLifetime = Interval + Grace

	// A check fails after maxFailures within failureWindow. That is just under a third of its probes.
	maxFailures   = 7
	failureWindow = 2 * time.Minute
	// recoveryTime is how long a failure is recent.
	recoveryTime = time.Minute
)

// Result is the outcome of a probe, or the state of a check on one node. The zero value is unknown.
type Result struct {
	State api.CheckState `json:"state"`
	// Subjects are the workloads that fail.
	Subjects []string       `json:"subjects,omitempty"`
	Causes   condition.List `json:"causes,omitempty"`
}

// NotApplicable returns the result of a probe that has nothing to test.
func NotApplicable() Result { return Result{State: api.CheckNotApplicable} }

// ResultOf returns the result of a completed probe, which has passed if all causes are zero.
func ResultOf(causes ...condition.Condition) Result {
	r := Result{State: api.CheckPassing}
	for _, c := range causes {
		if !c.IsZero() {
			r.State = api.CheckFailing
			r.Causes = append(r.Causes, c)
		}
	}
	return r
}

// Fail adds a workload that fails.
func (r *Result) Fail(subject string, cause condition.Condition) {
	r.State = api.CheckFailing
	r.Subjects = append(r.Subjects, subject)
	r.Causes = append(r.Causes, cause)
}

// Failure is a check that does not pass on a node that has an image or a configuration on trial.
type Failure struct {
	Check api.CheckName
	Cause condition.Condition
	// IsLocal means that no other node shares the failure, and that the node's disk does not explain it.
	IsLocal bool
}

// Response is the outcome of the requests to one of an application's ports. The zero value is a success.
type Response struct {
	Problem, Warning condition.Condition
	// FailingOn names the node of each pod that failed when it was asked directly.
	FailingOn []string
}

// HasOwnCause reports whether a request fails by its certificate or its annotation, or for lack of pods. The rules for
// workloads decide who is to blame for the last.
func (r Response) HasOwnCause() bool {
	code := r.Problem.Code
	return code == condition.ServiceCertificateInvalid || code == condition.ProbeRefused || code == condition.ServiceWithoutPods
}

// RequestDeadline is how long a request that worked before a change may fail.
const RequestDeadline = time.Minute

// FailureTimer is the time for which a request has failed, less the time for which it has succeeded since. One success
// does not reset it, because that may come from the replicas that still work.
type FailureTimer time.Duration

// Advance adds an observation, and reports whether the request has failed for a minute.
func (t *FailureTimer) Advance(hasFailed bool, elapsed time.Duration) bool {
	if !hasFailed {
		elapsed = -elapsed
	}
	*t = min(max(0, *t+FailureTimer(elapsed)), FailureTimer(RequestDeadline))
	return hasFailed && time.Duration(*t) >= RequestDeadline
}

// Evidence holds the recent results of one probe. It is safe for concurrent use.
//
// It is the only place that debounces a check. A success counts for a limited time, so a missed probe changes nothing,
// but it does not count while the rate of failures is too high. One outage ends with the second success in a row. A fault
// that comes and goes ends after recoveryTime without a failure.
type Evidence struct {
	interval, lifetime time.Duration

	mu               sync.Mutex
	success, failure timedResult
	latest           timedResult
	// failures has the times of the last ones, at most one per probe period. Those before the first success do not count.
	failures []time.Time
	// isIntermittent means that there were successes between them, and isFailing that there were too many.
	isIntermittent, isFailing bool
}

type timedResult struct {
	Result
	at time.Time // on the monotonic clock
}

// NewEvidence returns the evidence of a probe that runs every interval, and may be late or fail for grace.
func NewEvidence(interval, grace time.Duration) *Evidence {
	return &Evidence{interval: interval, lifetime: interval + grace}
}

// Record adds the result of a probe.
func (e *Evidence) Record(r Result) {
	e.mu.Lock()
	defer e.mu.Unlock()
	previous := e.latest.State
	e.latest = timedResult{r, time.Now()}
	if !r.State.IsOK() && e.success.State == api.CheckNotApplicable { // it applies now, and has never passed
		e.success = timedResult{}
	}
	hasPassed := e.success.State == api.CheckPassing
	switch {
	case r.State == api.CheckFailing:
		e.failure = e.latest
		if hasPassed {
			e.countFailure(previous)
		}
	case !r.State.IsOK():
	case hasPassed && previous == api.CheckFailing: // a crash loop has single successes
	case e.isFailing && e.isIntermittent && e.hasRecentFailure():
	default:
		e.success = e.latest
		e.isFailing = false
	}
}

func (e *Evidence) countFailure(previous api.CheckState) {
	e.failures = slices.DeleteFunc(e.failures, func(at time.Time) bool { return time.Since(at) >= failureWindow })
	n := len(e.failures)
	e.isIntermittent = n > 0 && (e.isIntermittent || previous.IsOK())
	if n == 0 || time.Since(e.failures[n-1]) >= RetryInterval-time.Second {
		e.failures = append(e.failures, time.Now())
	}
	e.isFailing = e.isFailing || len(e.failures) >= maxFailures
}

func (e *Evidence) hasRecentFailure() bool {
	return len(e.failures) > 0 && time.Since(e.failure.at) < recoveryTime
}

// Discard forgets all results, because what they were about has changed.
func (e *Evidence) Discard() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.success = timedResult{}
	e.failure = timedResult{}
	e.latest = timedResult{}
	e.failures = nil
	e.isFailing = false
}

// Pause returns the time between the last probe and the next.
func (e *Evidence) Pause() time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.latest.State.IsOK() || e.hasRecentFailure() {
		return RetryInterval
	}
	return e.interval
}

// Result returns the state of the check.
func (e *Evidence) Result() Result {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.isFailing && e.firstCurrent(e.latest).State.IsOK() {
		return e.failure.Result // it is recovering
	}
	if e.isFailing {
		return e.firstCurrent(e.failure)
	}
	return e.firstCurrent(e.success, e.failure)
}

// Latest returns the result of the last probe unless it has expired, for a trial, which has its own tolerance.
func (e *Evidence) Latest() Result {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.firstCurrent(e.latest)
}

func (e *Evidence) firstCurrent(results ...timedResult) Result {
	for _, r := range results {
		if time.Since(r.at) < e.lifetime {
			return r.Result
		}
	}
	return Result{State: api.CheckUnknown}
}
