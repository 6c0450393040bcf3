// Package idle measures the resource usage of an idle site: each node's underlay traffic, and each agent's CPU time,
// memory and goroutines.
package idle

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"github.com/muster-edge/muster/e2e/bench/lan"
	"github.com/muster-edge/muster/e2e/bench/peer"
	"github.com/muster-edge/muster/e2e/bench/procfs"
)

// Options sets the timing of the measurement.
type Options struct {
	Settle time.Duration // delay after the last node has joined
	Window time.Duration
}

// Result holds one value per node.
type Result struct {
	BytesPerSecond []float64 // underlay traffic in both directions
	CPU            []float64 // share of one core
	PrivateMemory  []float64 // unreclaimable bytes at the end of the window
	Goroutines     []float64 // nil if the agent does not report them
	ControllerRuns []float64 // per second; nil if the peer has no controllers
	IsWorker       []bool    // nil if the peer has no roles
}

// OfWorkers returns the values of the workers, or all values if the peer has no roles.
func (r Result) OfWorkers(values []float64) []float64 {
	var workers []float64
	for i, value := range values {
		if r.IsWorker == nil || r.IsWorker[i] {
			workers = append(workers, value)
		}
	}
	return workers
}

// Median returns the median of values, or 0 if there are none.
func Median(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// Mean returns the mean of values, or 0 if there are none.
func Mean(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	var sum float64
	for _, value := range values {
		sum += value
	}
	return sum / float64(len(values))
}

// Max returns the largest of values, or 0 if there are none.
func Max(values []float64) float64 {
	if len(values) == 0 {
		return 0
	}
	return slices.Max(values)
}

// Measure samples a peer whose nodes have all joined.
func Measure(ctx context.Context, p peer.Peer, nodes int, options Options) (Result, error) {
	if err := sleep(ctx, options.Settle); err != nil {
		return Result{}, fmt.Errorf("%s: let the site settle: %w", p.Name(), err)
	}
	processes := make([][]int, nodes)
	for i := range processes {
		var err error
		if processes[i], err = nodePIDs(ctx, p, i+1); err != nil {
			return Result{}, err
		}
	}
	// The agents are queried outside the window, because an answer costs more CPU time than an idle second.
	runsBefore, err := countRuns(ctx, p, nodes)
	if err != nil {
		return Result{}, err
	}
	before, err := sample(processes)
	if err != nil {
		return Result{}, fmt.Errorf("%s: %w", p.Name(), err)
	}
	if err := sleep(ctx, options.Window); err != nil {
		return Result{}, fmt.Errorf("%s: measure the idle site: %w", p.Name(), err)
	}
	after, err := sample(processes)
	if err != nil {
		return Result{}, fmt.Errorf("%s: %w", p.Name(), err)
	}
	result := Result{}
	for i := range processes {
		elapsed := after[i].at.Sub(before[i].at).Seconds()
		result.BytesPerSecond = append(result.BytesPerSecond, float64(after[i].bytes-before[i].bytes)/elapsed)
		result.CPU = append(result.CPU, (after[i].usage.CPUTime-before[i].usage.CPUTime).Seconds()/elapsed)
		result.PrivateMemory = append(result.PrivateMemory, float64(after[i].usage.PrivateMemory))
	}
	runsAfter, err := countRuns(ctx, p, nodes)
	if err != nil {
		return Result{}, err
	}
	for i, last := range runsAfter {
		first := runsBefore[i]
		result.ControllerRuns = append(result.ControllerRuns, (last.runs-first.runs)/last.at.Sub(first.at).Seconds())
		result.IsWorker = append(result.IsWorker, last.isWorker)
	}
	if counter, ok := p.(peer.GoroutineCounter); ok {
		for i := range processes {
			goroutines, err := counter.Goroutines(ctx, i+1)
			if err != nil {
				return Result{}, err
			}
			result.Goroutines = append(result.Goroutines, float64(goroutines))
		}
	}
	return result, nil
}

// runCount is a sample of a node's controller runs.
type runCount struct {
	at       time.Time
	runs     float64
	isWorker bool
}

// countRuns samples every node, or returns nil if the peer has no controllers.
func countRuns(ctx context.Context, p peer.Peer, nodes int) ([]runCount, error) {
	runner, ok := p.(peer.ControllerRunner)
	if !ok {
		return nil, nil
	}
	counts := make([]runCount, nodes)
	for i := range counts {
		isWorker, err := runner.IsWorker(ctx, i+1)
		if err != nil {
			return nil, err
		}
		runs, err := runner.ControllerRuns(ctx, i+1)
		if err != nil {
			return nil, err
		}
		counts[i] = runCount{at: time.Now(), runs: runs, isWorker: isWorker}
	}
	return counts, nil
}

// nodePIDs returns the PID of a node's agent, followed by those of its helpers.
func nodePIDs(ctx context.Context, p peer.Peer, node int) ([]int, error) {
	agent, err := p.Process(ctx, node)
	if err != nil {
		return nil, fmt.Errorf("%s: find agent of node %d: %w", p.Name(), node, err)
	}
	lister, ok := p.(peer.HelperLister)
	if !ok {
		return []int{agent}, nil
	}
	helpers, err := lister.Helpers(ctx, node)
	return append([]int{agent}, helpers...), err
}

// reading is a sample of a node's counters. Each has its own timestamp, because sampling twenty nodes takes a while.
type reading struct {
	at    time.Time
	bytes uint64       // cumulative underlay traffic
	usage procfs.Usage // sum over all processes
}

func sample(processes [][]int) ([]reading, error) {
	readings := make([]reading, len(processes))
	for i, pids := range processes {
		r := &readings[i]
		err := lan.InNetNS(fmt.Sprintf("/proc/%d/ns/net", pids[0]), func() (err error) {
			r.bytes, err = underlayBytes()
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("read traffic of node %d: %w", i+1, err)
		}
		r.at = time.Now()
		for _, process := range pids {
			usage, err := procfs.ReadUsage(process)
			if err != nil {
				return nil, fmt.Errorf("node %d: %w", i+1, err)
			}
			r.usage.CPUTime += usage.CPUTime
			r.usage.PrivateMemory += usage.PrivateMemory
		}
	}
	return readings, nil
}

// underlayBytes sums the traffic of all Ethernet links in the thread's network namespace. That selects the underlay
// regardless of its name, since loopback and VPN devices have no hardware address.
func underlayBytes() (bytes uint64, err error) {
	content, err := os.ReadFile("/proc/thread-self/net/dev")
	if err != nil {
		return 0, err
	}
	counters, err := procfs.ParseNetDev(content)
	if err != nil {
		return 0, err
	}
	links, err := net.Interfaces()
	if err != nil {
		return 0, err
	}
	found := false
	for _, link := range links {
		if len(link.HardwareAddr) != 6 || link.Flags&net.FlagLoopback != 0 {
			continue
		}
		found = true
		bytes += counters[link.Name].Total()
	}
	if !found {
		return 0, errors.New("no Ethernet link")
	}
	return bytes, nil
}

func sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-timer.C:
		return nil
	}
}
