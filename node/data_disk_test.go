package node

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

type lateDataDisk struct{ isConnected atomic.Bool }

func (d *lateDataDisk) Ensure(_ context.Context, path, _ string) (condition.Condition, error) {
	if d.isConnected.Load() {
		return condition.Condition{}, nil
	}
	return condition.DataDiskMissing.New("path", path), nil
}

func TestAgent_JoinsButHoldsK3sBackWithoutDataDisk(t *testing.T) {
	t.Parallel()
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1))
	disk := &lateDataDisk{}
	a.opts.DataDisk = disk
	a.start()
	a.waitUntil("a role", func() bool { return a.status().Role == roles.Master })
	isBlockedBy := func(want condition.Condition) func() bool {
		return func() bool {
			m := a.member.Load()
			s, err := m.watch.Snapshot()
			return err == nil && m.K3sBlockedReason(s).Equal(want) && a.observation(t.Context()).DataDisk.Equal(want)
		}
	}
	require.Eventually(t, isBlockedBy(condition.DataDiskMissing.New("path", "")), waitFor, 50*time.Millisecond)
	disk.isConnected.Store(true)
	require.Eventually(t, isBlockedBy(condition.Condition{}), waitFor, 50*time.Millisecond)
}
