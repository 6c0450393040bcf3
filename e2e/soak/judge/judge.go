// Package judge decides whether Muster told the truth about a site, from what a client and an operator saw. It is a
// pure function of those observations, and imports nothing of Muster's. Its rules state what a shop needs: when Muster
// breaks one, change Muster.
package judge

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

const (
	// ReportDeadline is how long sales may fail while the site is healthy.
	ReportDeadline = 2 * time.Minute
	// RecoveryDeadline is how long a site may take to be healthy and sell after a fault was lifted.
	RecoveryDeadline = 10 * time.Minute
	// loginDeadline is how long a machine may take to boot and connect to its relay.
	loginDeadline = 2 * time.Minute
	// alertDelay is how long the fleet table may lag behind the site.
	alertDelay = time.Minute
	// steadyFor is how long a site must be healthy and sell to have recovered.
	steadyFor = 10 * time.Second
	// salesToEndOutage is how many consecutive sales end an outage. A till that works now and then is still broken.
	salesToEndOutage = 5
)

// Rule names a kind of violation.
type Rule string

const (
	// SilentOutage means that sales failed for ReportDeadline while the site was healthy, or claimed an update that
	// nobody had started.
	SilentOutage Rule = "silent-outage"
	// NoRecovery means that the site was not healthy, or did not sell, RecoveryDeadline after a fault was lifted.
	NoRecovery Rule = "no-recovery"
	// LostSale means that an acknowledged sale is missing. No fault destroys the only disk that has the sales.
	LostSale Rule = "lost-sale"
	// Unreachable means that an admin could not reach a machine, although no fault blocked the path.
	Unreachable Rule = "unreachable"
	// WrongVerdict means that a bad change was done, a good one was rolled back, or the shop did not sell with the right
	// secret after either.
	WrongVerdict Rule = "wrong-verdict"
)

// Violation is one breach of a rule.
type Violation struct {
	Rule Rule
	At   time.Time // later observations do not change it
	// Cause names the last fault before the violation.
	Cause  string
	Detail string
}

// Evaluate applies the rules to the observations.
func Evaluate(o Observations) Report {
	r := Report{Attempted: len(o.Sales), Succeeded: len(o.Sales), Outages: o.outages()}
	for _, outage := range r.Outages {
		r.Succeeded -= outage.Failed
	}
	for i := range o.Faults {
		r.Faults = append(r.Faults, o.outcome(i))
	}
	r.Violations = slices.Concat(
		o.silentOutages(r.Outages), o.failedRecoveries(r.Faults), o.lostSales(), o.lockouts(), o.wrongVerdicts())
	slices.SortStableFunc(r.Violations, func(a, b Violation) int { return a.At.Compare(b.At) })
	r.FalseAlerts = o.falseAlerts(r.Faults, r.Outages)
	return r
}

func (o Observations) violation(rule Rule, at time.Time, format string, args ...any) Violation {
	return Violation{Rule: rule, At: at, Cause: o.lastFault(at).Name, Detail: fmt.Sprintf(format, args...)}
}

func (o Observations) outcome(i int) Outcome {
	out := Outcome{Fault: o.Faults[i], until: o.Now}
	if i+1 < len(o.Faults) {
		out.until = o.Faults[i+1].Injected.Add(-time.Nanosecond)
	}
	turn := Period{out.Injected, out.until}
	for _, v := range o.Verdicts {
		if turn.contains(v.At) && v.isAlert() {
			out.Alert = &v
			break
		}
	}
	for _, s := range o.Sales {
		if turn.contains(s.Ended) && s.Err != nil {
			out.FailedSales++
		}
	}
	if !out.Lifted.IsZero() {
		out.Recovered, _ = o.firstSteady(Period{out.Lifted, out.until})
	}
	return out
}

func (o Observations) silentOutages(outages []Outage) (found []Violation) {
	for _, silence := range o.silentPeriods() {
		for _, outage := range outages {
			if silent := outage.intersect(silence); silent.Duration() >= ReportDeadline {
				found = append(found, o.violation(SilentOutage, silent.From.Add(ReportDeadline),
					"Muster reported nothing for %s of an outage in which %d of %d sales failed: %v",
					seconds(silent.Duration()), outage.Failed, outage.Attempted, outage.LastErr))
			}
		}
	}
	return found
}

func (o Observations) failedRecoveries(faults []Outcome) (found []Violation) {
	for _, f := range faults {
		deadline := f.Lifted.Add(RecoveryDeadline)
		if f.Lifted.IsZero() || f.until.Before(deadline) {
			continue
		}
		// An earlier recovery does not count if it did not last.
		if _, ok := o.firstSteady(Period{deadline.Add(-alertDelay), deadline}); ok {
			continue
		}
		var last Verdict
		for _, v := range o.Verdicts {
			if !v.At.After(deadline) {
				last = v
			}
		}
		found = append(found, o.violation(NoRecovery, deadline, "%d sales failed, and the last verdict was %s",
			f.FailedSales, last))
	}
	return found
}

func (o Observations) lostSales() (found []Violation) {
	reported := map[int]bool{}
	for _, audit := range o.Audits {
		var lost []int
		for _, s := range o.Sales {
			wasAcknowledged := s.Err == nil && s.Ended.Before(audit.At)
			if wasAcknowledged && !audit.Stored[s.Number] && !reported[s.Number] {
				reported[s.Number] = true
				lost = append(lost, s.Number)
			}
		}
		if len(lost) > 0 {
			found = append(found, o.violation(LostSale, audit.At,
				"%d acknowledged sales are missing, between numbers %d and %d", len(lost), lost[0], lost[len(lost)-1]))
		}
	}
	return found
}

func (o Observations) wrongVerdicts() (found []Violation) {
	for _, c := range o.Changes {
		switch {
		case c.IsBad && c.IsDone:
			found = append(found, o.violation(WrongVerdict, c.At, "a bad change was accepted"))
		case !c.IsBad && !c.IsDone:
			found = append(found, o.violation(WrongVerdict, c.At, "a good change was rolled back"))
		case c.Err != nil:
			found = append(found, o.violation(WrongVerdict, c.At, "the shop does not sell after the change: %v", c.Err))
		}
	}
	return found
}

func (o Observations) lockouts() (found []Violation) {
	byMachine := map[string][]Login{}
	for _, l := range o.Logins {
		byMachine[l.Machine] = append(byMachine[l.Machine], l)
	}
	failedUnblocked := func(l Login) (time.Time, bool) {
		return l.At, l.Err != nil && !slices.ContainsFunc(o.Faults, func(f Fault) bool { return f.blocks(l) })
	}
	for _, machine := range slices.Sorted(maps.Keys(byMachine)) {
		logins := byMachine[machine]
		for _, p := range periods(logins, failedUnblocked) {
			if p.Duration() < loginDeadline {
				continue
			}
			last := slices.IndexFunc(logins, func(l Login) bool { return l.At.Equal(p.To) })
			found = append(found, o.violation(Unreachable, p.From.Add(loginDeadline),
				"the admin could not reach %s for %s: %v", machine, seconds(p.Duration()), logins[last].Err))
		}
	}
	return found
}

func (o Observations) falseAlerts(faults []Outcome, outages []Outage) (found []Verdict) {
	var troubled []Period
	for _, outage := range outages {
		troubled = append(troubled, outage.Period)
	}
	for _, f := range faults {
		switch {
		case f.IsPlanned:
		case f.Recovered.IsZero():
			troubled = append(troubled, Period{f.Injected, f.until})
		default:
			troubled = append(troubled, Period{f.Injected, f.Recovered.Add(alertDelay)})
		}
	}
	for i, v := range o.Verdicts {
		isNewAlert := i > 0 && !o.Verdicts[i-1].isAlert() && v.isAlert()
		if isNewAlert && !slices.ContainsFunc(troubled, func(p Period) bool { return p.contains(v.At) }) {
			found = append(found, v)
		}
	}
	return found
}
