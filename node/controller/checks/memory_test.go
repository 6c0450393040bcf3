package checks

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func TestAMachineSaysThatItIsShortOfMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &site.Snapshot{Self: "a"}
		s.State.Policy.Kubernetes = true
		s.State.Roles = map[roles.NodeID]roles.Role{"a": roles.Master}
		free := uint64(300 << 20)
		m := &Memory{Read: func() (uint64, uint64) { return 906 << 20, free }}
		check := func() string {
			t.Helper()
			msg, err := m.Run(t.Context(), s)
			require.NoError(t, err)
			return append(msg, "")[0]
		}
		require.Empty(t, check())
		free = 41 << 20
		require.Empty(t, check())
		time.Sleep(lowMemoryGracePeriod)
		require.Equal(t, "this machine is short of memory: of 906 MiB, 41 are free. Programs hang or are ended: "+
			"give the master's place to a machine with 2 GiB or more", check())
		s.State.Roles["a"] = roles.Worker
		require.Contains(t, check(), "fewer pods")
		free = 300 << 20
		require.Empty(t, check())
		free = 41 << 20
		require.Empty(t, check(), "it counts anew")
	})
}

func TestTheKernelSaysHowMuchMemoryThereIs(t *testing.T) {
	total, free := ReadMemory()
	require.Positive(t, free)
	require.Greater(t, total, free)
}
