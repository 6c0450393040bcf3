package judge

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

// Report is the result of [Evaluate].
type Report struct {
	Faults     []Outcome
	Violations []Violation
	// FalseAlerts are the alerts that began while the site sold, with no recent fault. They are not violations, because
	// the judge cannot see what an overloaded host does to the site.
	FalseAlerts          []Verdict
	Outages              []Outage
	Succeeded, Attempted int // sales
}

// Outcome is what happened between a fault and the next.
type Outcome struct {
	Fault
	Alert       *Verdict // the first, if any
	FailedSales int
	Recovered   time.Time // zero if the site did not recover

	until time.Time
}

func (r Report) String() string {
	var b strings.Builder
	table := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "FAULT\tHELD\tFAILED SALES\tDETECTION\tRECOVERY\tREPORTED AS")
	for _, f := range r.Faults {
		alert := cmp.Or(f.Alert, &Verdict{State: "-"})
		fmt.Fprintf(table, "%s\t%s\t%d\t%s\t%s\t%s\n", f.Name, between(f.Injected, f.Lifted), f.FailedSales,
			between(f.Injected, alert.At), between(f.Lifted, f.Recovered), alert)
	}
	_ = table.Flush() // writes to memory
	if r.Attempted > 0 {
		fmt.Fprintf(&b, "Sales: %d of %d succeeded (%.1f %%).\n", r.Succeeded, r.Attempted,
			100*float64(r.Succeeded)/float64(r.Attempted))
	}
	if len(r.Outages) > 0 {
		longest := slices.MaxFunc(r.Outages, func(a, b Outage) int { return cmp.Compare(a.Duration(), b.Duration()) })
		fmt.Fprintf(&b, "Longest outage: %s, after %s.\n", seconds(longest.Duration()), longest.Cause)
	}
	for _, v := range r.Violations {
		fmt.Fprintf(&b, "Violation at %s: %s\n", v.At.UTC().Format(time.TimeOnly), v)
	}
	for _, v := range r.FalseAlerts {
		fmt.Fprintf(&b, "False alert at %s: %s\n", v.At.UTC().Format(time.TimeOnly), v)
	}
	return b.String()
}

func (v Violation) String() string { return fmt.Sprintf("%s after %s: %s", v.Rule, v.Cause, v.Detail) }

func (v Verdict) String() string { return strings.TrimSuffix(v.State+": "+v.Reason, ": ") }

func between(from, to time.Time) string {
	if to.IsZero() {
		return "-"
	}
	return seconds(to.Sub(from))
}

func seconds(d time.Duration) string { return d.Round(time.Second).String() }
