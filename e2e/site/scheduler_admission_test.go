package site

import (
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	lightSite = siteRequest{cost: 100, duration: 10 * time.Minute}
	heavySite = siteRequest{cost: 300, duration: 10 * time.Minute, k3sServers: 3}
)

// newSimulatedScheduler starts a scheduler for two cores, of which the given share is in use.
func newSimulatedScheduler(t *testing.T, cpuUse float64, cpuErr error) *cpuScheduler {
	start := time.Now()
	c := &cpuScheduler{cores: 2, cpuTime: func() (cpuTime, error) {
		total := time.Since(start).Milliseconds()
		return cpuTime{busy: int64(cpuUse * float64(total)), total: total}, cpuErr
	}}
	go c.run(t.Context())
	return c
}

// simulateSites runs each site for its duration, in virtual time. It returns the durations in the order of admission,
// and the largest number of sites that ran together.
func simulateSites(t *testing.T, cpuUse float64, cpuErr error, requests []siteRequest) (order []time.Duration, peak int) {
	synctest.Test(t, func(t *testing.T) {
		c := newSimulatedScheduler(t, cpuUse, cpuErr)
		var sites sync.WaitGroup
		for i, request := range requests {
			request.test = fmt.Sprint("Test", i)
			sites.Go(func() {
				release := c.acquire(&request)
				defer release()
				c.mu.Lock()
				order = append(order, request.duration)
				peak = max(peak, len(c.running))
				c.mu.Unlock()
				time.Sleep(request.duration)
			})
		}
		sites.Wait()
	})
	return order, peak
}

func TestScheduler_AdmitsSitesByCost(t *testing.T) {
	for _, c := range []struct {
		name   string
		site   siteRequest
		cpuUse float64
		cpuErr error
		want   int
	}{
		{"sites with K3s on an idle host", heavySite, 0.1, nil, 8},
		{"sites with K3s on a busy host", heavySite, 0.9, nil, 1},
		{"sites with K3s on a host whose load is unknown", heavySite, 0, fs.ErrNotExist, 1},
		{"sites without K3s on an idle host", lightSite, 0.1, nil, 24},
		{"sites without K3s on a busy host", lightSite, 0.9, nil, 5},
		{"sites with K3s that would make the host busy", heavySite, 0.8, nil, 1},
		{"sites that exceed the budget", siteRequest{cost: 5000, duration: time.Minute}, 0, nil, 1},
	} {
		_, peak := simulateSites(t, c.cpuUse, c.cpuErr, slices.Repeat([]siteRequest{c.site}, 30))
		require.Equal(t, c.want, peak, c.name)
	}
}

func TestScheduler_IgnoresLullsOfBusyHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var now cpuTime
		c := &cpuScheduler{cores: 2, cpuTime: func() (cpuTime, error) { // idle for 3 s in every 30
			now.total++
			if now.total%30 < 27 {
				now.busy++
			}
			return now, nil
		}}
		go c.run(t.Context())
		c.acquire(&siteRequest{test: "TestFirst", cost: busyBudgetPerCore * c.cores})
		second := &siteRequest{test: "TestSecond", cost: heavySite.cost, admitted: make(chan struct{})}
		c.mu.Lock()
		c.queue = append(c.queue, second)
		c.mu.Unlock()
		time.Sleep(time.Hour)
		c.mu.Lock()
		defer c.mu.Unlock()
		require.Equal(t, []*siteRequest{second}, c.queue)
	})
}

func TestScheduler_CountsSitesWhoseLoadHasNotShown(t *testing.T) {
	short := siteRequest{cost: 500, duration: siteRampUp / 2}
	_, peak := simulateSites(t, 0.2, nil, slices.Repeat([]siteRequest{short}, 10))
	require.Equal(t, 2, peak, "400 are in use, and a third site would exceed 1800")
}

func TestScheduler_StartsLongestScenarioFirst(t *testing.T) {
	order, _ := simulateSites(t, 0, nil, []siteRequest{{duration: time.Minute}, {duration: time.Hour}, {duration: time.Second}})
	require.Equal(t, []time.Duration{time.Hour, time.Minute, time.Second}, order)
}

func TestScheduler_AdmitsSecondSiteOfRunningScenario(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSimulatedScheduler(t, 0, nil)
		c.acquire(&siteRequest{test: "TestMerge", cost: 5000})
		start := time.Now()
		c.acquire(&siteRequest{test: "TestMerge", cost: 5000})
		c.acquire(&siteRequest{test: "TestMerge/used", cost: 5000})
		require.Zero(t, time.Since(start))
		require.False(t, c.hasRunningSite("TestMergeAgain"))
	})
}

func TestScheduler_ReadsCPUTime(t *testing.T) {
	now, err := readCPUTime()
	require.NoError(t, err)
	require.Positive(t, now.busy)
	require.Greater(t, now.total, now.busy)
}
