package health

import (
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

const (
	// ringCheckpoint is the most running time that a trial loses to a power cut, and the least between two writes.
	ringCheckpoint = 10 * time.Minute
	// ringStartup is how long the checks may take to pass after a start or a change. That time does not count.
	ringStartup = 10 * time.Minute
	// ringOutage is how long a node or a result may be missing. Unlike a failed probe, these show at once, and the
	// machines of a shop that closes for the night do not stop in the same second.
	ringOutage = time.Minute
	// maxRingStep is the most time that one observation adds to a trial.
	maxRingStep = 30 * time.Second
)

// RingObserver follows the site's checks during a [roles.RingTrial]. It has no I/O and no clock. The zero value is that
// of a node that has just started.
type RingObserver struct {
	run roles.FleetRun
	// passedAt is the time of the last look if that found no regression, and worseSince that of the first of the
	// consecutive looks that found one.
	passedAt, worseSince time.Time
	hasSettled           bool
	// stored is the elapsed time in the ledger, and unsaved what this node has seen since.
	stored, unsaved time.Duration
	regressions     []string // kept until a quorum stores them
}

// Observe takes one look at the checks. isInEffect is whether the site has finished applying its configuration. It
// returns the trial's new observation, and whether that must be stored now.
func (o *RingObserver) Observe(
	now time.Time, trial roles.RingTrial, h api.Health, isInEffect bool,
) (next roles.Observation, isDue bool) {
	if trial.Run != o.run {
		*o = RingObserver{run: trial.Run}
	}
	next = trial.Observation
	if next.Elapsed != o.stored { // by this master or another, which has counted the same time
		o.stored = next.Elapsed
		o.unsaved = 0
	}
	switch regressions := h.Regressions(next.Baseline); {
	case !trial.IsRunning():
		return next, false
	case len(o.regressions) > 0:
	case !isInEffect, h.IsInterrupted():
		o.passedAt = time.Time{}
		o.worseSince = time.Time{}
		o.hasSettled = false
	case len(regressions) > 0:
		o.noteRegressions(now, h, regressions)
	default:
		if !o.passedAt.IsZero() {
			o.unsaved += min(now.Sub(o.passedAt), maxRingStep)
		}
		o.passedAt = now
		o.worseSince = time.Time{}
		o.hasSettled = true
		next.Baseline = maps.Clone(next.Baseline)
		maps.DeleteFunc(next.Baseline, func(name string, _ []string) bool {
			return h.Check(api.CheckName(name)).State == api.CheckPassing
		})
	}
	next.Elapsed = o.stored + o.unsaved
	next.Regressions = o.regressions
	hasRecovered := len(next.Baseline) < len(trial.Observation.Baseline)
	isCheckpointDue := o.unsaved >= min(ringCheckpoint, trial.Remaining())
	return next, len(o.regressions) > 0 || hasRecovered || isCheckpointDue
}

func (o *RingObserver) noteRegressions(now time.Time, h api.Health, regressions []string) {
	o.passedAt = time.Time{}
	if o.worseSince.IsZero() {
		o.worseSince = now
	}
	isFailing := func(name string) bool { return h.Check(api.CheckName(name)).State == api.CheckFailing }
	var tolerance time.Duration
	switch {
	case !o.hasSettled:
		tolerance = ringStartup
	case slices.Contains(regressions, string(api.CheckNodes)), !slices.ContainsFunc(regressions, isFailing):
		tolerance = ringOutage
	}
	if now.Sub(o.worseSince) >= tolerance {
		o.regressions = regressions
	}
}
