// Package report renders measurements as the tables of docs/reference/benchmarks.md and evaluates the project's performance
// targets.
package report

import "fmt"

// The performance targets. They are reported but never enforced, because a busy host can miss them.
const (
	// TargetNodes is the site size to which the convergence and idle targets apply.
	TargetNodes = 10
	// maxConvergenceRatio is the fraction of EdgeVPN's time that Muster may take.
	maxConvergenceRatio = 0.1
	// minWireGuardRatio is the fraction of wireguard-go's throughput that Muster must reach.
	minWireGuardRatio = 0.9
	// minEdgeVPNRatio is the multiple of EdgeVPN's throughput that Muster has to reach.
	minEdgeVPNRatio = 60
	// maxIdleTraffic limits an idle node's traffic in both directions, in bytes per second.
	maxIdleTraffic = 2000
	// maxIdleMemory limits the mean private memory of an agent and its helpers, in bytes.
	maxIdleMemory = 30e6
	// maxWorkerCPURatio and maxMeanCPURatio limit the idle CPU time of the median worker and the site's mean, as
	// multiples of EdgeVPN's. The mean includes the masters' consensus, which EdgeVPN does not have.
	maxWorkerCPURatio = 0.75
	maxMeanCPURatio   = 1.2
	// maxControllerRuns limits the controller runs per second on an idle worker.
	maxControllerRuns = 2
)

// Verdict is the result of evaluating a target.
type Verdict string

// The possible results of evaluating a target.
const (
	Pass        Verdict = "PASS"
	Fail        Verdict = "FAIL"
	NotMeasured Verdict = "not measured"
)

// Target is an evaluated performance target.
type Target struct {
	Name    string
	Verdict Verdict
}

// String formats the target for a table.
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

// Measured is a result or an error. The zero value means that the measurement was not requested.
type Measured[T any] struct {
	Value     T
	Err       error
	Requested bool
}

// OK reports whether there is a result.
func (m Measured[T]) OK() bool { return m.Requested && m.Err == nil }

// formatMeasured formats a result, or a placeholder if it is missing.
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
