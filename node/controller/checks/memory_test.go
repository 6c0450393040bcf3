package checks

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func TestMemoryCheck_ReportsLastingShortage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &site.Snapshot{Self: "a"}
		s.State.Policy.Kubernetes = true
		s.State.Roles = map[roles.NodeID]roles.Role{"a": roles.Master}
		host := &fakeHost{free: 300 << 20}
		m := &memoryMonitor{}
		check := func() condition.List { return m.check(host, s).List() }
		require.Empty(t, check())
		host.free = 41 << 20
		require.Empty(t, check())
		time.Sleep(lowMemoryGracePeriod)
		require.Equal(t, condition.MasterMemoryLow.New("free_mib", 41, "total_mib", 906).List(), check())
		s.State.Roles["a"] = roles.Worker
		require.Equal(t, condition.MemoryLow.New("free_mib", 41, "total_mib", 906).List(), check())
		host.free = 300 << 20
		require.Empty(t, check())
		host.free = 41 << 20
		require.Empty(t, check(), "the count restarts")
	})
}

func TestLinuxHost_ReadsMemory(t *testing.T) {
	total, free := Linux{}.Memory()
	require.Positive(t, free)
	require.Greater(t, total, free)
}
