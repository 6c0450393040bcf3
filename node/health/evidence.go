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
	"sync"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

const (
	// Interval is the usual time between two successful probes.
	Interval = 30 * time.Second
	// RetryInterval is the time until the next probe after a failure, and after the first success that follows one.
	RetryInterval = 5 * time.Second
	// Grace is how long a success usually counts after the next probe has become due.
	Grace = 30 * time.Second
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

// Evidence holds the recent results of one probe. It is safe for concurrent use.
//
// A success counts for a limited time, whatever fails meanwhile, so a missed probe changes nothing. After a failure,
// only the second success in a row counts, so a crash loop does not pass.
type Evidence struct {
	interval, lifetime time.Duration

	mu               sync.Mutex
	success, failure timedResult
	latest           timedResult
	isUnconfirmed    bool // latest does not count as a success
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
	isRecovering := e.latest.State == api.CheckFailing && e.success.State == api.CheckPassing
	e.latest = timedResult{r, time.Now()}
	e.isUnconfirmed = !r.State.IsOK() || isRecovering
	if !e.isUnconfirmed {
		e.success = e.latest
		e.failure = timedResult{}
		return
	}
	if e.success.State == api.CheckNotApplicable { // it applies now, and has never passed
		e.success = timedResult{}
	}
	if r.State == api.CheckFailing {
		e.failure = e.latest
	}
}

// Discard forgets all results, because what they were about has changed.
func (e *Evidence) Discard() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.success = timedResult{}
	e.failure = timedResult{}
	e.latest = timedResult{}
}

// Pause returns the time between the last probe and the next.
func (e *Evidence) Pause() time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.isUnconfirmed {
		return RetryInterval
	}
	return e.interval
}

// Result returns the state of the check.
func (e *Evidence) Result() Result {
	e.mu.Lock()
	defer e.mu.Unlock()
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
