package ledger

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles"
)

func TestSync_IncludesAllEarlierCommits(t *testing.T) {
	s := newSite(t, 4, 3).found()
	c := s.coordinator()
	for _, n := range s.nodes {
		eventually(t, "the coordinator is known", func() bool { _, known := n.Coordinator(); return known })
	}
	for i, n := range s.nodes {
		var index uint64
		eventually(t, "a decision", func() (done bool) {
			var err error
			index, err = c.Propose(testContext(t), dnsTxn("a", "10.0.0.1", c.View().IndexOf(roles.DNSKey("a"))))
			return err == nil
		})
		eventually(t, "it is in sync", func() bool { return n.Sync(testContext(t)) == nil })
		require.GreaterOrEqual(t, n.Index(), index, "node %d", i)
	}
}

// A partitioned coordinator does not know yet that it was deposed, so it must not confirm a read.
func TestSync_RequiresQuorum(t *testing.T) {
	s := newSite(t, 4, 3)
	s.timing.ProposeAttemptTimeout = time.Second
	s.found()
	c := s.coordinator()
	s.net.Isolate(c.id())
	// A response that was in flight at the partition is still valid, because its sender votes for no other node within
	// a heartbeat timeout.
	eventually(t, "it notices", func() bool { return errors.Is(c.Sync(testContext(t)), ErrNoQuorum) })
	for _, n := range s.nodes {
		if n != c {
			eventually(t, "the others sync with a new coordinator", func() bool {
				return n.Sync(testContext(t)) == nil
			})
		}
	}
	require.ErrorIs(t, c.Sync(testContext(t)), ErrNoQuorum)
	s.net.Heal()
	eventually(t, "it syncs again", func() bool { return c.Sync(testContext(t)) == nil })
}
