package checks

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestTimeSync_DelaysNewClusterUntilSynchronised(t *testing.T) {
	for _, dir := range timeDaemonDirs {
		root := t.TempDir()
		require.Empty(t, timeSyncWaitReason(root, false, 0), "no daemon sets the clock")
		require.NoError(t, os.MkdirAll(root+dir, 0o755))
		require.Equal(t, condition.TimeSyncPending, timeSyncWaitReason(root, false, 0).Code)
		require.Empty(t, timeSyncWaitReason(root, false, timeSyncTimeout), "there is no time server")
		require.Empty(t, timeSyncWaitReason(root, true, 0))
	}
}
