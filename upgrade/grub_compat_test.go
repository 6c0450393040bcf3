package upgrade

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

// Slot files are preallocated: GRUB must not trip over blocks that were never written.
func TestGRUB_ReadsSlotAfterUpgrade(t *testing.T) {
	systemtest.Needs(t, "root") // for a file system that GRUB can read
	d, m := bootFresh(t, bootedActive)
	_, err := m.Upgrade(t.Context(), &fakeImage{version: "v2"}, Options{})
	require.NoError(t, err)
	read := func(disk, path string) []byte {
		out, err := exec.Command("grub-fstest", disk, "cat", path).Output()
		require.NoError(t, err, path)
		return out
	}
	slot := filepath.Join(tempDir(t), "active.img")
	require.NoError(t, os.WriteFile(slot, read(d.file("state"), "/"+SlotFile(Active)), 0o600))
	require.Equal(t, strings.Repeat("v2boot/vmlinuz", 500), string(read(slot, fileKernel)))
	require.Contains(t, string(read(slot, "/"+ImageDir+"/"+fileGRUB)), "set image_id="+imageID("v2"))
}

func TestGRUB_ReadsSparseCopyOnUsedDisk(t *testing.T) {
	systemtest.Needs(t, "root")
	dir := tempDir(t)
	disk, slot := filepath.Join(dir, "disk"), make([]byte, 256<<10)
	copy(slot, "superblock")
	copy(slot[200<<10:], "kernel")
	require.NoError(t, os.WriteFile(disk, bytes.Repeat([]byte("old "), mib), 0o600))
	runTool(t, "mkfs.ext4", "-q", "-F", "-O", Ext4Features, "-E", "nodiscard", disk)
	require.NoError(t, WithSlot(disk, true, func(root string) error {
		to := filepath.Join(root, "copy")
		require.NoError(t, allocate(to, int64(len(slot))))
		f, err := os.OpenFile(to, os.O_WRONLY, 0)
		require.NoError(t, err)
		require.NoError(t, copySparse(t.Context(), bytes.NewReader(slot), f, int64(len(slot)), SlotOptions{}))
		return f.Close()
	}))
	read, err := exec.Command("grub-fstest", disk, "cat", "/copy").Output()
	require.NoError(t, err)
	require.True(t, bytes.Equal(slot, read))
}
