package report

import (
	"fmt"

	"github.com/muster-edge/muster/e2e/bench/idle"
)

// IdleTable renders the per-node usage of an idle site. Targets are evaluated only for TargetNodes.
func IdleTable(nodes int, muster, edgevpn Measured[idle.Result]) (string, []Target) {
	var targets []Target
	check := func(name string, measured, met bool) string {
		if nodes != TargetNodes || !muster.Requested {
			return ""
		}
		target := evaluate(name, measured, met)
		targets = append(targets, target)
		return target.String()
	}
	verdict := func(name string, limit float64, metric func(idle.Result) float64) string {
		return check(name, muster.OK(), metric(muster.Value) < limit)
	}
	compare := func(name string, limit float64, metric func(idle.Result) float64) string {
		measured, ratio := muster.OK() && edgevpn.OK(), metric(muster.Value)/metric(edgevpn.Value)
		text := check(name, measured, ratio <= limit)
		if text == "" || !measured {
			return text
		}
		return fmt.Sprintf("%s (%.2f)", text, ratio)
	}
	t := table{header: []string{"per node", "Muster", "EdgeVPN", "target"}}
	row := func(name string, metric func(idle.Result) float64, format func(float64) string, target string) {
		text := func(r idle.Result) string { return format(metric(r)) }
		t.add(name, formatMeasured(muster, text), formatMeasured(edgevpn, text), target)
	}
	traffic := func(r idle.Result) []float64 { return r.BytesPerSecond }
	cpu := func(r idle.Result) []float64 { return r.CPU }
	memory := func(r idle.Result) []float64 { return r.PrivateMemory }
	goroutines := func(r idle.Result) []float64 { return r.Goroutines }

	row("traffic, mean", mean(traffic), kilobytes, verdict("idle traffic < 2 kB/s, mean", maxIdleTraffic, mean(traffic)))
	row("traffic, worst node", worst(traffic), kilobytes, verdict("idle traffic < 2 kB/s, worst node",
		maxIdleTraffic, worst(traffic)))
	row("CPU, median worker", workerCPU, percent,
		compare("median worker's CPU ≤ 0.75 of EdgeVPN's", maxWorkerCPURatio, workerCPU))
	row("CPU, mean", mean(cpu), percent, compare("mean CPU ≤ 1.2 of EdgeVPN's", maxMeanCPURatio, mean(cpu)))
	row("CPU, worst node", worst(cpu), percent, "")
	row("private memory, mean", mean(memory), megabytes,
		verdict("private memory < 30 MB, mean", maxIdleMemory, mean(memory)))
	row("private memory, worst node", worst(memory), megabytes, "")
	row("controller runs, median worker", workerRuns, perSecond,
		verdict("controller runs < 2/s, median worker", maxControllerRuns, workerRuns))
	row("goroutines, mean", mean(goroutines), count, "")
	row("goroutines, worst node", worst(goroutines), count, "")
	return t.String(), targets
}

func workerCPU(r idle.Result) float64 { return idle.Median(r.OfWorkers(r.CPU)) }

func workerRuns(r idle.Result) float64 { return idle.Median(r.OfWorkers(r.ControllerRuns)) }

func mean(of func(idle.Result) []float64) func(idle.Result) float64 {
	return func(r idle.Result) float64 { return idle.Mean(of(r)) }
}

func worst(of func(idle.Result) []float64) func(idle.Result) float64 {
	return func(r idle.Result) float64 { return idle.Max(of(r)) }
}

func kilobytes(bytesPerSecond float64) string { return fmt.Sprintf("%.2f kB/s", bytesPerSecond/1e3) }

func percent(ofCore float64) string { return fmt.Sprintf("%.2f %%", 100*ofCore) }

func megabytes(bytes float64) string { return fmt.Sprintf("%.1f MB", bytes/1e6) }

// perSecond formats a rate of controller runs. Zero means not reported.
func perSecond(rate float64) string {
	if rate == 0 {
		return "–"
	}
	return fmt.Sprintf("%.1f/s", rate)
}

// count formats a goroutine count. Zero means not reported, since every Go program has at least one.
func count(n float64) string {
	if n == 0 {
		return "–"
	}
	return fmt.Sprintf("%.0f", n)
}
