package membership

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// nodesWithFact returns the nodes that currently hold the given fact.
func (tc *testCluster) nodesWithFact(of int, body string) (all []int) {
	synctest.Wait()
	for at, store := range tc.facts {
		if f, _ := store.Get(tc.ids[of].ID()); string(f.Body) == body {
			all = append(all, at)
		}
	}
	return all
}

func TestAnnounce_ReachesMastersBeforeNextGossipRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 20)
		defer tc.close()
		tc.useSparseTopology(3)
		tc.startAll()
		for author := range tc.nodes {
			time.Sleep(time.Second)
			require.NoError(t, tc.facts[author].Publish([]byte(`"news"`)))
			require.Subset(t, tc.nodesWithFact(author, `"news"`), []int{0, 1, 2}, "of node %d", author)
		}
	})
}

func TestAnnounce_RateLimitsFrequentChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 5)
		defer tc.close()
		tc.startAll()
		version := 0
		cost := func(every time.Duration) int64 {
			time.Sleep(10 * time.Second)
			before := tc.lan.bytes.Load()
			for range 4 * time.Second / every {
				version++
				require.NoError(t, tc.facts[0].Publish(fmt.Appendf(nil, "%d", version)))
				time.Sleep(every)
			}
			return tc.lan.bytes.Load() - before
		}
		round := LANTiming().GossipInterval
		require.Less(t, cost(round/10), cost(round)*3/2)
	})
}
