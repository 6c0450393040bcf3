package restart

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles/rollout"
)

func TestAWishForARestartOutlivesTheAgentAndIsTakenBackUntilItHasBegun(t *testing.T) {
	dir, changes := t.TempDir(), 0
	turn := rollout.Lease{Fence: 3, Kind: rollout.KindReboot, Started: true}
	open := func() *Wish { return OpenWish(dir, func() rollout.Lease { return turn }, func() { changes++ }) }
	w := open()
	require.NoError(t, w.TakeBack(), "nobody asked")
	require.NoError(t, w.Ask("v2", true))
	f, fence := open().Facts()
	require.Equal(t, rollout.RestartRequest{Kind: rollout.KindReboot, Image: "v2", Force: true}, f,
		"an agent that is started again knows")
	require.Zero(t, fence)
	require.NoError(t, w.TakeBack(), "that is the turn of before")
	wanted, err := w.renew(wish{Fence: 3})
	require.NoError(t, err)
	require.False(t, wanted, "it was taken back in the last moment")

	require.NoError(t, w.Ask("v2", false))
	_, err = w.renew(wish{Image: "v2", Fence: 3})
	require.NoError(t, err)
	require.ErrorIs(t, open().TakeBack(), ErrRestarting)
	turn = rollout.Lease{}
	require.NoError(t, open().TakeBack())
	require.Equal(t, 8, changes)
}
