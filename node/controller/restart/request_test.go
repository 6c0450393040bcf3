package restart

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/roles/rollout"
)

func TestAWishForARestartOutlivesTheAgentAndIsTakenBackUntilItHasBegun(t *testing.T) {
	dir, changes := t.TempDir(), 0
	lease := rollout.Lease{Fence: 3, Subject: rollout.Reboot(""), Started: true}
	open := func() *RequestStore {
		return OpenRequestStore(dir, func() rollout.Lease { return lease }, func() { changes++ })
	}
	w := open()
	require.NoError(t, w.Cancel(), "nobody asked")
	require.NoError(t, w.Request("v2", true))
	f, fence := open().Facts()
	require.Equal(t, rollout.RestartRequest{Subject: rollout.Reboot("v2"), Force: true}, f,
		"an agent that is started again knows")
	require.Zero(t, fence)
	require.NoError(t, w.Cancel(), "that is the turn of before")
	wanted, err := w.update(request{Fence: 3})
	require.NoError(t, err)
	require.False(t, wanted, "it was taken back in the last moment")

	require.NoError(t, w.Request("v2", false))
	_, err = w.update(request{Image: "v2", Fence: 3})
	require.NoError(t, err)
	require.ErrorIs(t, open().Cancel(), ErrRestarting)
	lease = rollout.Lease{}
	require.NoError(t, open().Cancel())
	require.Equal(t, 8, changes)
}
