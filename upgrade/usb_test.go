package upgrade

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

func TestListUSBDrives_FindsRemovableMedia(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"block/sda/removable": "0", "block/sda/size": "1000", "block/sda/sda1/partition": "1",
		"block/sdb/removable": "1", "block/sdb/size": "1000", "block/sdb/diskseq": "17", "block/sdb/sdb1/partition": "1",
		"block/sdb/sdb2/partition": "2", "block/sdb/queue/rotational": "0",
		"block/sdc/removable": "1", "block/sdc/size": "0", "block/sr0/removable": "1", "block/sr0/size": "1000",
		"block/mmcblk0/removable": "0", "block/mmcblk0/device/type": "SD", "block/mmcblk0/size": "1000",
		"usb1/sdd/removable": "0", "usb1/sdd/size": "1000",
	} {
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(text+"\n"), 0o600))
	}
	require.NoError(t, os.Symlink("../usb1/sdd", filepath.Join(dir, "block/sdd")))
	require.Equal(t, []USBDrive{{"/dev/mmcblk0", ""}, {"/dev/sdb1", "17"}, {"/dev/sdb2", "17"}, {"/dev/sdd", ""}},
		listUSBDrives(filepath.Join(dir, "block")))
	require.Empty(t, listUSBDrives(filepath.Join(dir, "none")))
}

// Kernels that tests run on often have no FAT.
func TestUSBDrive_MountsReadOnlyAndNoexec(t *testing.T) {
	systemtest.Needs(t, "root")
	for name, format := range map[string]string{
		"ext4": "mkfs.ext4 -q -d content stick 8m", "none": "truncate -s 8m stick",
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.Mkdir(filepath.Join(dir, "content"), 0o755))
			require.NoError(t, os.WriteFile(filepath.Join(dir, "content/box.tar"), []byte("an image"), 0o755))
			c := exec.CommandContext(t.Context(), "sh", "-ec", format)
			c.Dir = dir
			out, err := c.CombinedOutput()
			require.NoError(t, err, string(out))
			var text []byte
			err = WithLoop(filepath.Join(dir, "stick"), true, unix.LoopInfo64{}, func(device string) error {
				return USBDrive{Device: device}.Mount(func(at string) error {
					text, err = os.ReadFile(filepath.Join(at, "box.tar"))
					require.NoError(t, err)
					require.ErrorIs(t, os.WriteFile(filepath.Join(at, "new"), nil, 0o600), unix.EROFS)
					require.ErrorIs(t, exec.CommandContext(t.Context(), filepath.Join(at, "box.tar")).Run(), os.ErrPermission)
					return nil
				})
			})
			if name == "none" {
				require.ErrorContains(t, err, "has no mountable FAT or exFAT")
				return
			}
			require.NoError(t, err)
			require.Equal(t, "an image", strings.TrimSpace(string(text)))
		})
	}
}
