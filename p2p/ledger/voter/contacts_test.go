package voter

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

func TestContactTracker_ResetsOnLeaderChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newContactTracker()
		time.Sleep(time.Second)
		require.Equal(t, time.Second, c.leaderlessFor())
		c.observe(raft.LeaderObservation{LeaderID: "a"})
		require.Zero(t, c.leaderlessFor())
		c.observe(raft.FailedHeartbeatObservation{PeerID: "b"})
		c.observe(raft.FailedHeartbeatObservation{PeerID: "c"})
		c.observe(raft.ResumedHeartbeatObservation{PeerID: "c"})
		require.Len(t, c.unreachableVoters(), 1)
		require.Contains(t, c.unreachableVoters(), raft.ServerID("b"))
		c.observe(raft.LeaderObservation{})
		require.Empty(t, c.unreachableVoters())
		time.Sleep(time.Minute)
		require.Equal(t, time.Minute, c.leaderlessFor())
	})
}
