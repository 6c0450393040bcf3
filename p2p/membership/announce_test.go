package membership

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// nodesWithFact are the nodes that have a fact now.
func (lab *testCluster) nodesWithFact(of int, body string) (all []int) {
	synctest.Wait()
	for at, store := range lab.facts {
		if f, _ := store.Get(lab.ids[of].ID()); string(f.Body) == body {
			all = append(all, at)
		}
	}
	return all
}

func TestTheMastersHaveANewFactBeforeTheNextRoundOfGossip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lab := newTestCluster(t, 20)
		defer lab.close()
		lab.useSparseTopology(3)
		lab.startAll()
		for author := range lab.nodes {
			time.Sleep(time.Second)
			require.NoError(t, lab.facts[author].Publish([]byte(`"news"`)))
			require.Subset(t, lab.nodesWithFact(author, `"news"`), []int{0, 1, 2}, "of node %d", author)
		}
	})
}

func TestAFactThatChangesAllTheTimeCostsNoMoreThanOneThatChangesWithEachRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lab := newTestCluster(t, 5)
		defer lab.close()
		lab.startAll()
		version := 0
		cost := func(every time.Duration) int64 {
			time.Sleep(10 * time.Second)
			before := lab.lan.bytes.Load()
			for range 4 * time.Second / every {
				version++
				require.NoError(t, lab.facts[0].Publish(fmt.Appendf(nil, "%d", version)))
				time.Sleep(every)
			}
			return lab.lan.bytes.Load() - before
		}
		round := LANTiming().GossipInterval
		require.Less(t, cost(round/10), cost(round)*3/2)
	})
}
