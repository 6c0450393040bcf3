package site

import (
	"io/fs"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// simulateSites queues a site of each class on two cores, and runs each for ten minutes of virtual time. It returns the
// order of admission, and the largest number of sites that ran together.
func simulateSites(t *testing.T, pressure float64, pressureErr error, classes ...queueClass) (order []queueClass, peak int) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		c := &cpuScheduler{cores: 2, stallTime: func() (time.Duration, error) {
			return time.Duration(pressure * float64(time.Since(start))), pressureErr
		}}
		go c.run(t.Context())
		var sites sync.WaitGroup
		for _, class := range classes {
			sites.Go(func() {
				release := c.acquire(class, 1)
				defer release()
				c.mu.Lock()
				order = append(order, class)
				peak = max(peak, c.running)
				c.mu.Unlock()
				time.Sleep(10 * time.Minute)
			})
		}
		sites.Wait()
	})
	return order, peak
}

func TestScheduler_AdmitsSitesByPressure(t *testing.T) {
	sites := make([]queueClass, 20)
	_, peak := simulateSites(t, 0.1, nil, sites...)
	require.Equal(t, 2*maxSitesPerCore, peak, "an idle host")
	_, peak = simulateSites(t, 0.9, nil, sites...)
	require.Equal(t, 2, peak, "a busy host")
	_, peak = simulateSites(t, 0, fs.ErrNotExist, sites...)
	require.Equal(t, 2, peak, "a kernel that reports no pressure")
}

func TestScheduler_RunsWholeHostSiteLastAndAlone(t *testing.T) {
	order, peak := simulateSites(t, 0, nil, classWholeHost, classNormal, classPriority)
	require.Equal(t, []queueClass{classPriority, classNormal, classWholeHost}, order)
	require.Equal(t, 2, peak)
}
