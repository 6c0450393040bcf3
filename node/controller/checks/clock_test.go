package checks

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/api/condition/conditiontest"
)

func TestTimeSync_DelaysNewClusterUntilSynchronised(t *testing.T) {
	for _, dir := range timeDaemonDirs {
		root := t.TempDir()
		require.Empty(t, timeSyncWaitReason(root, false, 0), "no daemon sets the clock")
		require.NoError(t, os.MkdirAll(root+dir, 0o755))
		conditiontest.Match(t, condition.TypeNodeStarting.Pending("clock"), timeSyncWaitReason(root, false, 0))
		require.Empty(t, timeSyncWaitReason(root, false, timeSyncTimeout), "there is no time server")
		require.Empty(t, timeSyncWaitReason(root, true, 0))
	}
}
