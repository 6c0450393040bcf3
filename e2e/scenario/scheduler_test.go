package scenario

import (
	"runtime"
	"sync"
	"testing"
	"time"
)

// The costs of a site's parts, in percent of one core, averaged over a scenario. Most scenarios mostly wait, so a
// fixed number of them at a time would either leave the host idle or starve the nodes.
const (
	agentCost     = 4  // every node
	k3sServerCost = 18 // in addition, a master with Kubernetes
	k3sAgentCost  = 4  // in addition, a worker with Kubernetes
	realPodsCost  = 5  // in addition, a node that runs real pods
)

// cpuCost estimates the load of a site, in percent of one core.
func (o *siteOptions) cpuCost() int {
	if o.needsWholeHost {
		return scheduler.capacity
	}
	cost := o.Nodes * agentCost
	if o.k3sServers > 0 {
		cost += o.k3sServers*k3sServerCost + max(0, o.Nodes-o.k3sServers)*k3sAgentCost
	}
	if o.hasRealPods {
		cost += o.Nodes * realPodsCost
	}
	if o.k3sServers > 0 && !binaries.isFake {
		cost *= 2 // a real K3s always runs pods, and more add-ons; this factor is a guess
	}
	return cost
}

// withK3sServers tells the scheduler how many K3s servers a scenario runs at most, if its cloud-config does not.
func withK3sServers(count int) siteOption {
	return func(o *siteOptions) { o.k3sServers = count }
}

// withWholeHost runs a site alone. It is for a scenario that adds its nodes later, and keeps all cores busy.
func withWholeHost(o *siteOptions) { o.needsWholeHost = true }

// withoutQueue starts a site at once, although its cost counts. It is for the few scenarios that mostly wait and take
// much longer than the others in their suite, which would otherwise end with one of them running alone.
func withoutQueue(o *siteOptions) { o.skipsQueue = true }

// scheduler decides how many sites run at the same time.
var scheduler = newCPUScheduler(100 * runtime.GOMAXPROCS(0))

// cpuScheduler is a weighted semaphore. Unlike that of x/sync it admits any caller that fits, so cheap scenarios fill
// the capacity that an expensive one cannot use yet. A suite is finite, so none starves.
type cpuScheduler struct {
	capacity int
	released *sync.Cond
	used     int // guarded by released.L
}

func newCPUScheduler(capacity int) *cpuScheduler {
	return &cpuScheduler{capacity: capacity, released: sync.NewCond(new(sync.Mutex))}
}

// acquire waits until the cost fits, unless skipsQueue is set. A cost above the capacity runs alone. release may be
// called more than once.
func (c *cpuScheduler) acquire(cost int, skipsQueue bool) (release func()) {
	c.released.L.Lock()
	defer c.released.L.Unlock()
	for !skipsQueue && c.used > 0 && c.used+cost > c.capacity {
		c.released.Wait()
	}
	c.used += cost
	return sync.OnceFunc(func() {
		c.released.L.Lock()
		defer c.released.L.Unlock()
		c.used -= cost
		c.released.Broadcast()
	})
}

// reserveCPU reserves CPU capacity for a site, and holds it until release is called or the test ends. Benchmarks run alone
// and do not wait.
func reserveCPU(t testing.TB, o *siteOptions) (release func()) {
	t.Helper()
	if _, isBenchmark := t.(*testing.B); isBenchmark {
		return func() {}
	}
	defer logQueueTime(t, time.Now())
	release = scheduler.acquire(o.cpuCost(), o.skipsQueue)
	t.Cleanup(release)
	return release
}

// logQueueTime logs how long a test has waited for others. hack/slowest subtracts that from the test's duration.
func logQueueTime(t testing.TB, since time.Time) {
	if waited := time.Since(since); waited >= time.Second {
		t.Logf("%s was queued for %.0f s", t.Name(), waited.Seconds())
	}
}
