package assessment

import (
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	// dnsFailureTimeout is how long DNS must fail before the image is blamed. Other nodes probe their resolvers only
	// every ten minutes, so they may report working DNS for that long after the site's uplink has failed.
	dnsFailureTimeout = 15 * time.Minute
	// observationsPerCheck is the number of intervals into which observations divide the duration of a health check.
	observationsPerCheck = 4
)

// policy holds the differences between the assessment of an image and that of a configuration.
type policy struct {
	// deadline is the unhealthy time after which the trial fails.
	deadline time.Duration
	// dnsDeadline replaces a shorter deadline while DNS fails.
	dnsDeadline time.Duration
	// sinceStart counts all time since the start against the deadline, not only unhealthy time.
	sinceStart bool
	// inconclusiveFails treats a node as unhealthy even if the cause may be on other nodes.
	inconclusiveFails bool
}

// imagePolicy never blames an image for a failure of other nodes, because an image that fails is quarantined
// (docs/reference/os.md).
func imagePolicy(deadline time.Duration) policy {
	return policy{deadline: deadline, dnsDeadline: dnsFailureTimeout}
}

// configPolicy is strict, because an unnecessary rollback only means that the configuration must be applied again.
func configPolicy(deadline time.Duration) policy {
	return policy{deadline: deadline, sinceStart: true, inconclusiveFails: true}
}

// assessor decides from a series of observations whether a trial passes or fails. It has no clock and no side effects.
// The zero value has observed nothing.
//
// Healthy time must be continuous. Unhealthy time accumulates, so that an image whose K3s never runs still fails when
// the site's API server responds only intermittently. Inconclusive time is subtracted from the unhealthy time, so that
// a node gets its full deadline again after an outage of other nodes.
type assessor struct {
	started            bool
	health             Health        // at the last observation
	observedAt         time.Duration // the time of the last observation
	healthy, unhealthy time.Duration
	strategy           rollout.Strategy // at the last observation
	// blocked is the time that the node has waited for a site that is down, or for disk space, since it was last
	// unhealthy.
	blocked time.Duration
	// paused is the time for which the disk, or an outage of the router, has kept the node from being healthy.
	paused time.Duration
}

// result is the state of a trial after an observation.
type result struct {
	verdict api.Verdict
	reason  condition.Condition
	// progress is how close an undecided trial is to a verdict. It is zero while the health is inconclusive.
	progress condition.Condition
}

// explain returns the state of the trial, followed by the reason and the progress.
func (r result) explain(state condition.Condition) condition.List {
	return append(condition.List{state, r.reason}, r.progress.List()...)
}

// assess adds an observation. now is the time since the start of the trial, and never decreases.
func (a *assessor) assess(p policy, now time.Duration, o Observation) result {
	health, reason := o.Health()
	if reason.Code == condition.RouterOutage {
		a.paused += now - a.observedAt
	} else if health == Inconclusive && p.inconclusiveFails {
		health = Unhealthy
	}
	if health == Unhealthy && o.isExplainedByDisk() {
		health, reason = Inconclusive, o.DiskBlockage
		a.paused += now - a.observedAt
	}
	a.advance(now, health, o)
	a.strategy = o.Strategy
	required := a.strategy.HealthCheckDuration()

	deadline, used := p.deadline, a.unhealthy
	if !o.DNSFailure.IsZero() {
		deadline = max(deadline, p.dnsDeadline)
	}
	if p.sinceStart {
		used = now - a.paused
	}
	// The image may not be at fault, but the machine is usable with the previous one.
	previousWorks := o.Isolated || o.NoBackupSpace

	r := result{verdict: api.VerdictUndecided, reason: reason}
	switch {
	case health == Healthy && a.healthy >= required:
		r.verdict = api.VerdictGood
	case health == Healthy:
		r.progress = condition.TypeHealthCheckPending.Pending(
			"The node has been healthy for {elapsed} of the required {required}.",
			"elapsed", a.healthy, "required", required)
	case health == Unhealthy && used >= deadline:
		r.verdict = api.VerdictBad
	case health == Unhealthy:
		r.progress = condition.TypeHealthCheckPending.Pending(
			"The node is not healthy, and has used {elapsed} of its {deadline} deadline.",
			"elapsed", used, "deadline", deadline)
	case previousWorks && a.blocked >= deadline:
		r.verdict = api.VerdictBad
	}
	return r
}

// period returns the time until the next observation.
func (a *assessor) period() time.Duration {
	return max(time.Second, a.strategy.HealthCheckDuration()/observationsPerCheck)
}

// advance updates the timers. The time between two observations counts only if both found the same health.
func (a *assessor) advance(now time.Duration, health Health, o Observation) {
	var elapsed time.Duration
	if a.started && health == a.health {
		elapsed = now - a.observedAt
	}
	a.started, a.health, a.observedAt = true, health, now
	switch health {
	case Healthy:
		a.healthy, a.unhealthy = a.healthy+elapsed, 0
	case Unhealthy:
		a.healthy, a.unhealthy, a.blocked = 0, a.unhealthy+elapsed, 0
	case Inconclusive:
		a.healthy, a.unhealthy = 0, max(0, a.unhealthy-elapsed)
		if o.isSiteDown() || o.NoBackupSpace {
			a.blocked += elapsed
		}
	}
}
