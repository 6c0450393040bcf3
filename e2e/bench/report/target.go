// Package report turns measurements into the tables of docs/BENCHMARKS.md and judges them by the project's bars.
package report

import "fmt"

// The bars of the project, each with the measurement that it judges. They are reported, never asserted: a busy machine
// misses some of them through nobody's fault.
const (
	// TargetNodes is the size of the site that the bars of convergence and of idle cost are about.
	TargetNodes = 10
	// maxConvergenceRatio is the part of EdgeVPN's time that Muster may take.
	maxConvergenceRatio = 0.1
	// minWireGuardRatio is the part of wireguard-go's throughput that Muster has to reach.
	minWireGuardRatio = 0.9
	// minEdgeVPNRatio is the multiple of EdgeVPN's throughput that Muster has to reach.
	minEdgeVPNRatio = 60
	// maxIdleTraffic is what a node of an idle site may send and receive, in bytes per second.
	maxIdleTraffic = 2000
	// maxIdleMemory is what an agent and its helpers may keep from the machine, in bytes.
	maxIdleMemory = 40e6
)

// Verdict is how a bar was met.
type Verdict string

// The verdicts.
const (
	Pass        Verdict = "PASS"
	Fail        Verdict = "FAIL"
	NotMeasured Verdict = "not measured"
)

// Target is one judgement.
type Target struct {
	Name    string
	Verdict Verdict
}

// String returns the bar as it stands in a table.
func (b Target) String() string { return fmt.Sprintf("%s: %s", b.Name, b.Verdict) }

func evaluate(name string, measured, met bool) Target {
	switch {
	case !measured:
		return Target{name, NotMeasured}
	case met:
		return Target{name, Pass}
	default:
		return Target{name, Fail}
	}
}

// Measured is a result, or why there is none. The zero value says that it was not asked for.
type Measured[T any] struct {
	Value     T
	Err       error
	Requested bool
}

// OK tells whether there is a result.
func (m Measured[T]) OK() bool { return m.Requested && m.Err == nil }

// formatMeasured formats a result, and has words for one that is missing.
func formatMeasured[T any](m Measured[T], format func(T) string) string {
	switch {
	case m.OK():
		return format(m.Value)
	case m.Requested:
		return "not measured"
	default:
		return "–"
	}
}
