package site

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"
)

const (
	// maxPressure is the share of time in which some task waited for a CPU, above which no further site starts. The
	// rest is headroom for the running sites: a starved node misses its lease renewals and Raft timeouts.
	maxPressure    = 0.6
	pressureWindow = 2 * time.Second
	// serverRampUp delays the next measurement, per K3s server and divided by the number of cores. A site elects its
	// masters before it starts K3s, so its load does not show at once.
	serverRampUp = 6 * time.Second
	// maxSitesPerCore bounds the memory of idle sites, and the load if they all wake up together.
	maxSitesPerCore = 4
)

// A queueClass orders the sites that wait for admission.
type queueClass int

const (
	classPriority queueClass = iota - 1
	classNormal
	classWholeHost
)

// withK3sServers tells the scheduler how many K3s servers a scenario runs at most, if its cloud-config does not.
func withK3sServers(count int) siteOption {
	return func(o *siteOptions) { o.k3sServers = count }
}

// withWholeHost runs a site alone. It is for a scenario that is quiet at first, and later keeps all cores busy.
func withWholeHost(o *siteOptions) { o.class = classWholeHost }

// withPriority puts a site at the front of the queue. It is for the longest scenarios, so that the suite does not end
// with one of them running alone.
func withPriority(o *siteOptions) { o.class = classPriority }

// scheduler decides when each site starts. TestMain runs it.
var scheduler = &cpuScheduler{cores: runtime.GOMAXPROCS(0), stallTime: cpuStallTime}

// cpuStallTime returns the total time since boot in which some task waited for a CPU
// (https://docs.kernel.org/accounting/psi.html). It includes the load of other programs.
func cpuStallTime() (time.Duration, error) {
	text, err := os.ReadFile("/proc/pressure/cpu")
	if err != nil {
		return 0, err
	}
	var average string
	var total int64
	if _, err := fmt.Sscanf(string(text), "some %s %s %s total=%d", &average, &average, &average, &total); err != nil {
		return 0, fmt.Errorf("parse /proc/pressure/cpu: %w", err)
	}
	return time.Duration(total) * time.Microsecond, nil
}

// cpuScheduler admits sites one at a time, while the host's CPU pressure is low.
type cpuScheduler struct {
	cores     int
	stallTime func() (time.Duration, error)

	mu          sync.Mutex
	queue       []siteRequest
	running     int
	isExclusive bool // the latest site has the whole host
}

type siteRequest struct {
	class      queueClass
	k3sServers int
	admitted   chan struct{}
}

// acquire waits until a site is admitted. release may be called more than once.
func (c *cpuScheduler) acquire(class queueClass, k3sServers int) (release func()) {
	request := siteRequest{class, k3sServers, make(chan struct{})}
	c.mu.Lock()
	c.queue = append(c.queue, request)
	slices.SortStableFunc(c.queue, func(a, b siteRequest) int { return cmp.Compare(a.class, b.class) })
	c.mu.Unlock()
	<-request.admitted
	return sync.OnceFunc(func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.running--
	})
}

// run admits sites until ctx is cancelled.
func (c *cpuScheduler) run(ctx context.Context) {
	for ctx.Err() == nil {
		if request, ok := c.admit(c.measurePressure(ctx)); ok {
			sleepUnlessDone(ctx, serverRampUp*time.Duration(request.k3sServers)/time.Duration(c.cores))
		}
	}
}

// measurePressure returns the pressure during the next window, from 0 to 1. If it is unknown, the host counts as busy.
func (c *cpuScheduler) measurePressure(ctx context.Context) float64 {
	start := time.Now()
	before, errBefore := c.stallTime()
	sleepUnlessDone(ctx, pressureWindow)
	after, errAfter := c.stallTime()
	if errBefore != nil || errAfter != nil {
		return 1
	}
	return (after - before).Seconds() / time.Since(start).Seconds()
}

// admit starts the first site in the queue, if there is room for it.
func (c *cpuScheduler) admit(pressure float64) (siteRequest, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.queue) == 0 || c.running >= c.siteLimit(c.queue[0].class, pressure) {
		return siteRequest{}, false
	}
	request := c.queue[0]
	c.queue = c.queue[1:]
	c.running++
	c.isExclusive = request.class == classWholeHost
	close(request.admitted)
	return request, true
}

// siteLimit returns how many sites may run, including the next one. The caller holds mu.
func (c *cpuScheduler) siteLimit(next queueClass, pressure float64) int {
	switch {
	case c.isExclusive || next == classWholeHost:
		return 1
	case pressure > maxPressure:
		// The suite must end even if other programs keep the host busy, and a scenario may need two sites.
		return 2
	default:
		return maxSitesPerCore * c.cores
	}
}

func sleepUnlessDone(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// reserveCPU waits until the scheduler admits a site, which counts as running until release is called or the test ends.
// Benchmarks run alone and do not wait.
func reserveCPU(t testing.TB, o *siteOptions) (release func()) {
	t.Helper()
	if _, isBenchmark := t.(*testing.B); isBenchmark {
		return func() {}
	}
	defer logQueueTime(t, time.Now())
	release = scheduler.acquire(o.class, o.k3sServers)
	t.Cleanup(release)
	return release
}

// logQueueTime logs how long a test has waited for others. hack/testreport subtracts that from the test's duration.
func logQueueTime(t testing.TB, since time.Time) {
	if waited := time.Since(since); waited >= time.Second {
		t.Logf("%s was queued for %.0f s", t.Name(), waited.Seconds())
	}
}
