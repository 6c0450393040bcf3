package deploy

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade"
)

// newLargeSectorDisk returns a disk with sectors of 4096 bytes.
func newLargeSectorDisk(t *testing.T, size int64) string {
	t.Helper()
	systemtest.Needs(t, "root")
	backing := filepath.Join(t.TempDir(), "disk")
	require.NoError(t, createSparseFile(backing, size))
	device := strings.TrimSpace(runTool(t, "losetup", "-f", "--show", "--sector-size", "4096", backing))
	t.Cleanup(func() { runTool(t, "losetup", "-d", device) })
	return device
}

func TestInstall_Supports4KSectorsWithUEFI(t *testing.T) {
	img := newFakeImage(t)
	size := minDiskSize(upgrade.SlotSize(img.Bytes()), Sizes{})
	device := newLargeSectorDisk(t, size)
	r, err := install(t.Context(), InstallOptions{Device: device, Firmware: FirmwareUEFI, Confirm: alwaysConfirm}, img)
	require.NoError(t, err)
	require.Contains(t, runTool(t, "sgdisk", "-v", device), "No problems found")
	holds, installed := probeContents(device, size)
	require.True(t, installed, "%v", holds)

	esp := extractPartition(t, device, r.Partitions[partEFI])
	require.Contains(t, runTool(t, "mdir", "-i", esp, "::/EFI/BOOT"), "BOOTX64  EFI")
	require.Contains(t, runTool(t, "minfo", "-i", esp), "sector size: 4096 bytes")
	for _, i := range []int{partOEM, partRecovery, partState, partPersistent} {
		runTool(t, "e2fsck", "-fn", extractPartition(t, device, r.Partitions[i]))
	}
}

func TestInstall_RejectsUnbootable4KSectorDisk(t *testing.T) {
	device := newLargeSectorDisk(t, smallSize)
	_, err := Install(t.Context(), InstallOptions{Image: "dir:/nowhere", Device: device, Firmware: FirmwareBIOS})
	require.ErrorIs(t, err, ErrNotADisk)
	require.ErrorContains(t, err, "to UEFI and try again")

	_, err = Flash(t.Context(), FlashOptions{Image: smallImage(t, oldConfig), Target: device})
	require.ErrorIs(t, err, ErrNotADisk)
	require.ErrorContains(t, err, "muster os install IMAGE --device "+device)

	// An image written with dd has the wrong sector size, and is not recognized as an installation.
	runTool(t, "dd", "if="+smallImage(t, oldConfig), "of="+device, "bs=1M", "status=none")
	holds, installed := probeContents(device, smallSize)
	require.False(t, installed)
	require.Equal(t, []string{"data without a GUID partition table"}, holds)
}
