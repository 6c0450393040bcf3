package disk

import (
	"context"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/controllertest"
)

type fakeDataDisk struct {
	problem condition.Condition
	err     error
}

func (f *fakeDataDisk) Ensure(context.Context, string, string) (condition.Condition, error) {
	return f.problem, f.err
}

func TestDataMounter_BlocksK3sUntilPodsCanStoreData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.Zero(t, new(DataMounter).K3sBlockedReason(), "a package installation")
		m := &DataMounter{Env: controllertest.Env(nil), Disk: &fakeDataDisk{}}
		require.NotZero(t, m.K3sBlockedReason(), "before the first run")
		blockedBy := func(disk fakeDataDisk) condition.Code {
			m.Disk = &disk
			result, err := m.Reconcile(t.Context(), nil)
			require.NoError(t, err)
			require.Len(t, result.Conditions, 1)
			return m.K3sBlockedReason().Code
		}
		unused := fakeDataDisk{problem: condition.DataDiskUnused.New("path", "/var/data", "disk", "/dev/sdb")}
		require.Equal(t, condition.DataDiskMissing, blockedBy(fakeDataDisk{problem: condition.DataDiskMissing.New("path", "/var/data")}))
		require.Equal(t, condition.DataDiskFailed, blockedBy(fakeDataDisk{err: os.ErrInvalid}))
		require.Equal(t, condition.DataDiskFailed, blockedBy(unused), "it pauses after a failure")
		time.Sleep(mountRetryInterval)
		require.Empty(t, blockedBy(unused))
	})
}
