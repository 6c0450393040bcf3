package deploy

import (
	"context"
	"errors"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade"
)

func TestMakeFilesystem_DetachesLoopDeviceOnFailure(t *testing.T) {
	systemtest.Needs(t, "root")
	dir := t.TempDir()
	disk := filepath.Join(dir, "disk")
	require.NoError(t, createSparseFile(disk, 64*mib))
	invalid := errors.New("unhealthy")
	ctx, cancel := context.WithCancel(t.Context())
	err := makeFilesystem(ctx, disk, Partition{Name: "x", Label: "X", Start: mib, Size: 32 * mib}, func(string) error {
		cancel()
		return invalid
	})
	require.ErrorIs(t, err, invalid)
	requireNoLeaks(t, dir)
}

func TestPlanLayout_FitsSlotsOfTwiceTheImageSize(t *testing.T) {
	systemtest.Needs(t, "root")
	for _, imageBytes := range []int64{100 * mib, 1 << 30, 4 << 30} {
		disk := filepath.Join(t.TempDir(), "disk")
		require.NoError(t, createSparseFile(disk, minDiskSize(upgrade.SlotSize(imageBytes), Sizes{})))
		parts, err := planLayout(minDiskSize(upgrade.SlotSize(imageBytes), Sizes{}), upgrade.SlotSize(imageBytes), Sizes{})
		require.NoError(t, err)
		for part, slots := range map[int]int64{partState: 3, partRecovery: 2} { // including the slot that an upgrade writes
			require.NoError(t, makeFilesystem(t.Context(), disk, parts[part], func(dir string) error {
				var fs unix.Statfs_t
				require.NoError(t, unix.Statfs(dir, &fs))
				require.GreaterOrEqual(t, int64(fs.Bavail)*fs.Bsize, slots*upgrade.SlotSize(2*imageBytes),
					"%s, an image of %d MiB", parts[part].Name, imageBytes/mib)
				return nil
			}))
		}
	}
}
