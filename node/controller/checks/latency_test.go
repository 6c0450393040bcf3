package checks

import (
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func TestAMasterSaysThatItsDiskIsTooSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &site.Snapshot{Self: "a"}
		s.State.Policy.Kubernetes = true
		s.State.Roles = map[roles.NodeID]roles.Role{"a": roles.Master}
		takes, failed := 15*time.Millisecond, error(nil)
		l := &Latency{Probe: func() (time.Duration, error) { return takes, failed }}
		after := func(d time.Duration) string {
			t.Helper()
			msg := []string{""}
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(10 * time.Second) {
				now, err := l.Run(t.Context(), s)
				require.NoError(t, err)
				msg = append(now, "")
			}
			return msg[0]
		}
		require.Empty(t, after(time.Hour))
		takes = 730 * time.Millisecond
		require.Empty(t, after(4*time.Minute), "another program may have written a lot")
		require.Contains(t, after(10*time.Minute), "a small write takes 730ms")
		failed = errors.New("no space left")
		require.Contains(t, after(time.Hour), "730ms", "nothing is known that is newer")

		s.State.Roles["a"] = roles.Worker
		require.Empty(t, after(time.Hour), "workers keep nothing of the cluster")
	})
}

func TestNothingIsLeftOfAWrite(t *testing.T) {
	dir := t.TempDir()
	elapsed, err := FsyncProbe(dir)()
	require.NoError(t, err)
	require.Positive(t, elapsed)
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
	_, err = FsyncProbe(dir + "/k3s")()
	require.ErrorIs(t, err, os.ErrNotExist)
}
