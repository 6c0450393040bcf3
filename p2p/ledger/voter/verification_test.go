package voter

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

func TestVerification_CompletesWhenUnresponsiveVoterIsRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := func(id raft.ServerID) (*client, *raft.InmemTransport) {
			config := raft.DefaultConfig()
			config.LocalID = id
			config.LogOutput = io.Discard
			store := raft.NewInmemStore()
			_, link := raft.NewInmemTransport(raft.ServerAddress(id))
			r, err := raft.NewRaft(config, &raft.MockFSM{}, store, store, raft.NewInmemSnapshotStore(), link)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, r.Shutdown().Error()) })
			return &client{Raft: r}, link
		}
		leader, link := start("a")
		_, otherLink := start("b")
		link.Connect("b", otherLink)
		alone := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}}}
		require.NoError(t, leader.BootstrapCluster(alone).Error())
		require.True(t, <-leader.LeaderCh())
		require.NoError(t, leader.AddVoter("b", "b", 0, 0).Error())
		require.NoError(t, leader.verifyLeader().Error())
		time.Sleep(time.Second)
		synctest.Wait()

		link.Disconnect("b")
		synctest.Wait()
		pending := leader.verifyLeader()
		synctest.Wait()
		require.NoError(t, leader.RemoveServer("b", 0, 0).Error())
		result := make(chan error, 1)
		go func() { result <- pending.Error() }()
		select {
		case err := <-result:
			require.NoError(t, err)
		case <-time.After(time.Minute):
			t.Fatal("the verification still waits for the removed voter")
		}
	})
}
