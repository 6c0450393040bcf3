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
		require.NoError(t, store.Create("site"))
		return store
	}
	store := open()
	isGranted := func(claim, version uint64) bool {
		reply, err := store.LeaseVIP("site", vip.Message{Kind: vip.Request, Claim: claim, Version: version})
		require.NoError(t, err)
		return reply.Granted
	}
	require.True(t, isGranted(1, 7))
	require.False(t, isGranted(2, 7))
	_, err := store.LeaseVIP("other", vip.Message{Kind: vip.Request, Claim: 2})
	require.ErrorIs(t, err, ErrNotFound)

	require.NoError(t, store.Close())
	store = open()
	defer store.Close()
	require.False(t, isGranted(2, 7), "it may have promised before the restart")
	now = now.Add(time.Minute)
	require.False(t, isGranted(2, 6))
	require.True(t, isGranted(2, 7))
}
