package witness

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/repair"
	"github.com/muster-edge/muster/roles/vip"
)

func TestLeaseVIP_KeepsPromiseAndVersionAcrossRestart(t *testing.T) {
	dir, now := t.TempDir(), time.Now()
	open := func() *VoteStore {
		store, err := OpenVoteStore(dir, func() time.Time { return now }, repair.Journal{})
		require.NoError(t, err)
		require.NoError(t, store.Create("site", pair))
		return store
	}
	store := open()
	isGranted := func(claim, version uint64) bool {
		reply, err := store.LeaseVIP("site", masterA, vip.Message{Kind: vip.Request, Claim: claim, Version: version})
		require.NoError(t, err)
		return reply.Granted
	}
	require.True(t, isGranted(1, 7))
	require.False(t, isGranted(2, 7))
	_, err := store.LeaseVIP("other", masterA, vip.Message{Kind: vip.Request, Claim: 2})
	require.ErrorIs(t, err, ErrNotFound)

	require.NoError(t, store.Close())
	store = open()
	defer store.Close()
	require.False(t, isGranted(2, 7), "it may have promised before the restart")
	now = now.Add(time.Minute)
	require.False(t, isGranted(2, 6))
	require.True(t, isGranted(2, 7))
}

func TestLeaseVIP_GrantsOnlyToInSyncMaster(t *testing.T) {
	c := &clock{time.Unix(1e9, 0)}
	store := openStore(t, t.TempDir(), c)
	require.NoError(t, store.Create(site, pair))
	isGranted := func(from string, kind vip.Kind, claim uint64) bool {
		reply, err := store.LeaseVIP(site, from, vip.Message{Kind: kind, Claim: claim})
		require.NoError(t, err)
		return reply.Granted
	}
	require.False(t, isGranted(masterC, vip.Request, 3))
	require.True(t, isGranted(masterB, vip.Request, 2))

	requireResponse(t, store, etcdRequest(OpLead, masterA, 1, 0), true)
	requireResponse(t, store, etcdRequest(OpEnterSolo, masterA, 1, 1), true)
	require.False(t, isGranted(masterB, vip.Request, 2), "it has left the set")
	require.False(t, isGranted(masterA, vip.Request, 1), "the promise still holds")
	isGranted(masterB, vip.Release, 2)
	require.True(t, isGranted(masterA, vip.Request, 1))

	requireResponse(t, store, etcdRequest(OpLead, masterA, 1, 99), false) // reveals a rollback
	require.False(t, isGranted(masterA, vip.Request, 1))
}
