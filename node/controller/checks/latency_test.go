package checks

import (
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func TestLatencyCheck_ReportsSlowDiskOnMaster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &site.Snapshot{Self: "a"}
		s.State.Policy.Kubernetes = true
		s.State.Roles = map[roles.NodeID]roles.Role{"a": roles.Master}
		host := &fakeHost{latency: 15 * time.Millisecond}
		l := &Latency{Host: host}
		after := func(d time.Duration) (last condition.List) {
			t.Helper()
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(10 * time.Second) {
				last = reconcile(t, l, s)
			}
			return last
		}
		slow := condition.DiskTooSlow.New("latency", "730ms").List()
		require.Empty(t, after(time.Hour))
		host.latency = 730 * time.Millisecond
		require.Empty(t, after(4*time.Minute), "another program may have written a lot")
		require.Equal(t, slow, after(10*time.Minute))
		host.err = errors.New("no space left")
		require.Equal(t, slow, after(time.Hour), "nothing is known that is newer")

		s.State.Roles["a"] = roles.Worker
		require.Empty(t, after(time.Hour), "workers keep nothing of the cluster")
	})
}

func TestSyncLatency_LeavesNoFile(t *testing.T) {
	dir := t.TempDir()
	elapsed, err := Linux{}.SyncLatency(dir)
	require.NoError(t, err)
	require.Positive(t, elapsed)
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
	_, err = Linux{}.SyncLatency(dir + "/k3s")
	require.ErrorIs(t, err, os.ErrNotExist)
}
