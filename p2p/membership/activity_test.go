package membership

import (
	"bytes"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// pausedNodes counts the nodes whose gossip rounds are paused, judging by the stacks of all goroutines.
func pausedNodes() int {
	synctest.Wait()
	stacks := make([]byte, 8<<20)
	return bytes.Count(stacks[:runtime.Stack(stacks, true)], []byte("(*activity).wait("))
}

// startIdle starts a site, and returns once it has nothing left to gossip. It fails if memberlist changes the space
// that it offers in a gossip round.
func startIdle(t *testing.T, nodes int) *testCluster {
	tc := newTestCluster(t, nodes)
	tc.startAll()
	time.Sleep(10 * time.Second)
	tc.await(time.Minute, "paused", func() bool { return pausedNodes() == nodes })
	return tc
}

func TestActivity_PauseDoesNotStopProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := startIdle(t, 3)
		defer tc.close()
		before := tc.lan.bytes.Load()
		time.Sleep(3 * LANTiming().ProbeInterval)
		require.Greater(t, tc.lan.bytes.Load(), before)
		require.Equal(t, 3, pausedNodes())
	})
}

func TestActivity_FactEndsPauseAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := startIdle(t, 3)
		defer tc.close()
		require.NoError(t, tc.facts[0].Publish([]byte(`"news"`)))
		require.Zero(t, pausedNodes())
	})
}

// Two nodes send no indirect pings, so no packet announces the suspicion.
func TestActivity_FailedProbeEndsPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := startIdle(t, 2)
		defer tc.close()
		tc.kill(1)
		tc.await(time.Minute, "resumed", func() bool { return pausedNodes() == 0 })
		require.Zero(t, tc.nodes[0].list.GetHealthScore(), "before the probe has ended in a suspicion")
	})
}
