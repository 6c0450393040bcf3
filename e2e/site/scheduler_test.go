package site

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-edge/muster/e2e/durations"
)

// Costs are the average use of CPU during a scenario, in thousandths of a core. They were measured with the fake K3s.
const (
	nodeCost      = 15 // an agent, and the test's polling of it
	k3sServerCost = 85
	realPodsCost  = 25  // for each node
	addonsCost    = 150 // an estimate
	// realK3sFactor is a guess of how much more a site with a real K3s costs.
	realK3sFactor = 3
)

const (
	// budgetPerCore limits the cost of the running sites. It exceeds a core because costs are only estimates, and the
	// measured load stops the admission first.
	budgetPerCore = 1200
	// busyBudgetPerCore applies while the host is busy. It lets the suite end even if other programs keep the host busy.
	busyBudgetPerCore = 250
	// maxUsePerCore limits the measured use of CPU, plus the costs of the sites that it does not show yet. The rest is
	// headroom for the running sites: a starved node misses its lease renewals and Raft timeouts.
	maxUsePerCore = 900
	// The measured use is the higher of its averages over two windows. The short one shows the latest sites. The long
	// one hides the lulls of an overloaded host, each of which would otherwise admit one more site.
	shortLoadWindow = 4 * time.Second
	longLoadWindow  = 40 * time.Second
	// siteRampUp is how long a new site takes to reach its full load.
	siteRampUp = 30 * time.Second
	// serverRampUp delays the next site with K3s, per K3s server and divided by the number of cores. A site elects its
	// masters before it starts K3s, so its load does not show at once.
	serverRampUp = 8 * time.Second
	// admissionInterval is the least time between the starts of two sites.
	admissionInterval = time.Second
)

// withK3sServers tells the scheduler how many K3s servers a scenario runs at most, if its cloud-config does not.
func withK3sServers(count int) siteOption {
	return func(o *siteOptions) { o.k3sServers = count }
}

// withLoad adds an estimate to the cost of a site that does not mostly wait, such as one that keeps rebooting.
func withLoad(cost int) siteOption {
	return func(o *siteOptions) { o.extraCost += cost }
}

// withPriority puts a site at the front of the queue. It is for a site that other scenarios wait for.
func withPriority(o *siteOptions) { o.hasPriority = true }

// cost estimates the site's use of CPU. Nodes that the scenario adds later count only if they run a K3s server.
func (o *siteOptions) cost() int {
	nodes := max(1, o.Nodes, o.k3sServers)
	cost := nodes*nodeCost + o.k3sServers*k3sServerCost + o.extraCost
	if o.hasRealPods {
		cost += nodes * realPodsCost
	}
	if o.k3sServers > 0 && !binaries.isFake {
		cost *= realK3sFactor
	}
	return cost
}

// scheduler decides when each site starts. TestMain runs it.
var scheduler = &cpuScheduler{cores: runtime.GOMAXPROCS(0), cpuTime: readCPUTime}

// cpuTime is the time that all cores have spent since boot, in clock ticks.
type cpuTime struct{ busy, total int64 }

// readCPUTime reads /proc/stat; see proc_stat(5). Programs that run with nice yield to the sites, and do not count as busy.
func readCPUTime() (cpuTime, error) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return cpuTime{}, err
	}
	var user, nice, system, idle, iowait, irq, softirq, steal int64
	_, err = fmt.Sscanf(string(text), "cpu %d %d %d %d %d %d %d %d", &user, &nice, &system, &idle, &iowait, &irq, &softirq, &steal)
	if err != nil {
		return cpuTime{}, fmt.Errorf("parse /proc/stat: %w", err)
	}
	busy := user + system + irq + softirq + steal
	return cpuTime{busy: busy, total: busy + nice + idle + iowait}, nil
}

// cpuScheduler admits sites from one queue, the longest scenario first, for as long as their costs fit into its budget.
type cpuScheduler struct {
	cores   int
	cpuTime func() (cpuTime, error)

	mu      sync.Mutex
	queue   []*siteRequest
	running []*siteRequest
	// rampUpEnd is when the load of the latest site with K3s has begun to show.
	rampUpEnd time.Time
}

type siteRequest struct {
	test       string
	duration   time.Duration // expected, of the whole scenario
	cost       int
	k3sServers int
	admitted   chan struct{}
	startedAt  time.Time
}

// acquire waits until a site is admitted. release may be called more than once.
func (c *cpuScheduler) acquire(request *siteRequest) (release func()) {
	request.admitted = make(chan struct{})
	c.mu.Lock()
	if c.hasRunningSite(request.test) { // scenarios that wait for a second site could otherwise hold the whole budget
		c.start(request)
	} else {
		c.queue = append(c.queue, request)
		slices.SortStableFunc(c.queue, func(a, b *siteRequest) int { return cmp.Compare(b.duration, a.duration) })
	}
	c.mu.Unlock()
	<-request.admitted
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.running = slices.DeleteFunc(c.running, func(r *siteRequest) bool { return r == request })
	}
}

// hasRunningSite reports whether a test or one of its parents has a site. The caller holds mu.
func (c *cpuScheduler) hasRunningSite(test string) bool {
	return slices.ContainsFunc(c.running, func(r *siteRequest) bool { return strings.HasPrefix(test+"/", r.test+"/") })
}

// run admits sites until ctx is cancelled.
func (c *cpuScheduler) run(ctx context.Context) {
	var samples []cpuTime
	ticker := time.NewTicker(admissionInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		now, err := c.cpuTime()
		samples = within(longLoadWindow, append(samples, now))
		usePerCore := max(averageUse(samples), averageUse(within(shortLoadWindow, samples)))
		if err != nil {
			usePerCore = maxUsePerCore
		}
		c.admitNext(usePerCore * c.cores)
	}
}

// within returns the latest samples that span window.
func within(window time.Duration, samples []cpuTime) []cpuTime {
	return samples[max(0, len(samples)-1-int(window/admissionInterval)):]
}

// averageUse returns the use of a core between the first and the last sample, in thousandths.
func averageUse(samples []cpuTime) int {
	first, last := samples[0], samples[len(samples)-1]
	return int(1000 * (last.busy - first.busy) / max(1, last.total-first.total))
}

// admitNext starts the first site in the queue, if the host has CPU for it. use is in thousandths of a core.
func (c *cpuScheduler) admitNext(use int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.queue) > 0 && c.canAdmit(c.queue[0], use) {
		c.start(c.queue[0])
		c.queue = c.queue[1:]
	}
}

// canAdmit reports whether a site may start now. The caller holds mu.
func (c *cpuScheduler) canAdmit(next *siteRequest, use int) bool {
	cost := next.cost
	expectedUse := use + next.cost
	for _, r := range c.running {
		cost += r.cost
		if time.Since(r.startedAt) < siteRampUp {
			expectedUse += r.cost
		}
	}
	switch {
	case len(c.running) == 0:
		return true
	case next.k3sServers > 0 && time.Now().Before(c.rampUpEnd):
		return false
	case expectedUse > maxUsePerCore*c.cores:
		return cost <= busyBudgetPerCore*c.cores
	default:
		return cost <= budgetPerCore*c.cores
	}
}

// start admits a site. The caller holds mu.
func (c *cpuScheduler) start(request *siteRequest) {
	request.startedAt = time.Now()
	c.running = append(c.running, request)
	if request.k3sServers > 0 {
		c.rampUpEnd = time.Now().Add(serverRampUp * time.Duration(request.k3sServers) / time.Duration(c.cores))
	}
	close(request.admitted)
}

// reserveCPU waits until the scheduler admits a site, which counts as running until release is called or the test ends.
// Benchmarks run alone and do not wait.
func reserveCPU(t testing.TB, o *siteOptions) (release func()) {
	t.Helper()
	if _, isBenchmark := t.(*testing.B); isBenchmark {
		return func() {}
	}
	duration := durations.Of(t.Name())
	if o.hasPriority {
		duration = math.MaxInt64
	}
	defer logQueueTime(t, time.Now())
	release = scheduler.acquire(&siteRequest{test: t.Name(), duration: duration, cost: o.cost(), k3sServers: o.k3sServers})
	t.Cleanup(release)
	return release
}

// logQueueTime logs how long a test has waited for others. hack/testreport subtracts that from the test's duration.
func logQueueTime(t testing.TB, since time.Time) {
	if waited := time.Since(since); waited >= time.Second {
		t.Logf("%s was queued for %.0f s", t.Name(), waited.Seconds())
	}
}
