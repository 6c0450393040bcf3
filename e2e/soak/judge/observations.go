package judge

import (
	"slices"
	"time"
)

// Observations is what was done to a site and seen of it, each list in the order of time.
type Observations struct {
	Sales    []Sale
	Verdicts []Verdict
	Audits   []Audit
	Logins   []Login
	Faults   []Fault
	Changes  []Change
	// Now is when the observations end.
	Now time.Time
}

// Sale is a client's attempt to make a sale.
type Sale struct {
	Number    int
	At, Ended time.Time
	// Err is nil if the application acknowledged the sale with a valid receipt.
	Err error
}

// Verdict is the site's row in the fleet table.
type Verdict struct {
	At            time.Time // when the operator saw it
	State, Reason string
}

// IsHealthy reports whether the row tells the operator that all is well.
func (v Verdict) IsHealthy() bool { return v.State == "healthy" }

// isAlert reports whether the row tells the operator of a problem.
func (v Verdict) isAlert() bool { return !v.IsHealthy() && v.State != "updating" }

// Audit is the set of sales that the application has stored, by number.
type Audit struct {
	At     time.Time // when it was requested
	Stored map[int]bool
}

// Change is the end of a new release or new values.
type Change struct {
	At time.Time
	// IsBad means that the application cannot work with it.
	IsBad bool
	// IsDone means that Muster said "done". Otherwise it said "rolled back".
	IsDone bool
	// Err is nil if the tills then sold with the secret that this implies, both before and after their restart.
	Err error
}

// Login is an admin's attempt to reach one machine.
type Login struct {
	At      time.Time
	Machine string
	Err     error
}

// Fault is something that the soak did to the site. Faults do not overlap.
type Fault struct {
	Name     string
	Injected time.Time
	Lifted   time.Time // zero while it is held
	// Blocks lists the machines that the fault itself turns off or cuts off from an admin.
	Blocks []string
	// IsPlanned marks a routine change, which is no reason for an alert.
	IsPlanned bool
}

func (f Fault) blocks(l Login) bool {
	wasLifted := !f.Lifted.IsZero() && l.At.After(f.Lifted)
	return slices.Contains(f.Blocks, l.Machine) && !l.At.Before(f.Injected) && !wasLifted
}

// Period is a span of time that includes both ends.
type Period struct{ From, To time.Time }

// Duration returns the period's length, which is negative if it is empty.
func (p Period) Duration() time.Duration { return p.To.Sub(p.From) }

func (p Period) contains(t time.Time) bool { return !t.Before(p.From) && !t.After(p.To) }

func (p Period) intersect(other Period) Period {
	if other.From.After(p.From) {
		p.From = other.From
	}
	if other.To.Before(p.To) {
		p.To = other.To
	}
	return p
}

// periods returns the time from the first to the last sample of each run of consecutive samples that match.
func periods[T any](samples []T, match func(T) (time.Time, bool)) []Period {
	var all []Period
	inRun := false
	for _, sample := range samples {
		at, ok := match(sample)
		switch {
		case ok && inRun:
			all[len(all)-1].To = at
		case ok:
			all = append(all, Period{at, at})
		}
		inRun = ok
	}
	return all
}

func (o Observations) healthyPeriods() []Period {
	return periods(o.Verdicts, func(v Verdict) (time.Time, bool) { return v.At, v.IsHealthy() })
}

// silentPeriods returns when the operator had no reason to expect an outage. An update is a reason only if there is one.
func (o Observations) silentPeriods() []Period {
	return periods(o.Verdicts, func(v Verdict) (time.Time, bool) {
		if o.lastFault(v.At).IsPlanned {
			return v.At, v.IsHealthy()
		}
		return v.At, !v.isAlert()
	})
}

// firstSteady returns the first time at which the site had been healthy and selling for steadyFor within the period.
func (o Observations) firstSteady(within Period) (time.Time, bool) {
	selling := periods(o.Sales, func(s Sale) (time.Time, bool) { return s.At, s.Err == nil })
	for _, healthy := range o.healthyPeriods() {
		for _, sold := range selling {
			if both := within.intersect(healthy).intersect(sold); both.Duration() >= steadyFor {
				return both.From.Add(steadyFor), true
			}
		}
	}
	return time.Time{}, false
}

// IsSteady reports whether the site is healthy and sells, and has done so for a while after the given time.
func (o Observations) IsSteady(after time.Time) bool {
	for _, s := range o.Sales {
		if s.Err != nil && s.At.After(after) {
			after = s.At
		}
	}
	for _, v := range o.Verdicts {
		if !v.IsHealthy() && v.At.After(after) {
			after = v.At
		}
	}
	_, ok := o.firstSteady(Period{after, o.Now})
	return ok
}

// Outage is the time from a failed sale to the last one before the site sold reliably again.
type Outage struct {
	Period
	Failed, Attempted int
	LastErr           error
	IsOver            bool
	// Cause names the last fault before the outage.
	Cause string
}

func (o Observations) outages() []Outage {
	var all []Outage
	streak := salesToEndOutage
	for _, s := range o.Sales {
		if s.Err == nil {
			if streak++; streak == salesToEndOutage {
				all[len(all)-1].IsOver = true
			}
			continue
		}
		if streak >= salesToEndOutage {
			all = append(all, Outage{Period: Period{From: s.At}, Cause: o.lastFault(s.Ended).Name})
			streak = 0
		}
		outage := &all[len(all)-1]
		outage.To = s.At
		outage.Failed++
		outage.Attempted += streak + 1
		outage.LastErr = s.Err
		streak = 0
	}
	return all
}

// lastFault returns the last fault that was injected by the given time.
func (o Observations) lastFault(at time.Time) Fault {
	for _, f := range slices.Backward(o.Faults) {
		if !f.Injected.After(at) {
			return f
		}
	}
	return Fault{Name: "no fault"}
}
