package checks

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestTimeSync_DelaysNewClusterUntilSynchronised(t *testing.T) {
	root := t.TempDir()
	require.Empty(t, timeSyncWaitReason(root, 0), "another service sets it")
	require.NoError(t, os.MkdirAll(root+timesyncDir, 0o755))
	require.Equal(t, condition.TimeSyncPending, timeSyncWaitReason(root, 0).Code)
	require.Empty(t, timeSyncWaitReason(root, timeSyncTimeout), "there is no time server")
	require.NoError(t, os.WriteFile(filepath.Join(root+timesyncDir, "synchronized"), nil, 0o600))
	require.Empty(t, timeSyncWaitReason(root, 0))
}
