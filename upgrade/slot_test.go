package upgrade

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/upgrade/image"
)

func TestWriteMetadata_PassesKernelArgumentsToGRUB(t *testing.T) {
	tree, id := t.TempDir(), image.Identity{ID: imageID("a"), Version: "v1"}
	writeFile(t, tree+"/boot/vmlinuz", "kernel")
	writeFile(t, tree+"/boot/initrd", "initrd")
	writeFile(t, tree+"/usr/lib/muster/cmdline", "a='; reboot; '\n")
	require.ErrorIs(t, writeMetadata(t.Context(), tree, id, nil), ErrContract)

	writeFile(t, tree+"/usr/lib/muster/cmdline", "pcie_aspm=off\nmemmap=4K$0x1000\n")
	require.NoError(t, writeMetadata(t.Context(), tree, id, nil))
	script, err := os.ReadFile(filepath.Join(tree, ImageDir, fileGRUB))
	require.NoError(t, err)
	require.Contains(t, string(script), "\nset image_cmdline='pcie_aspm=off memmap=4K$0x1000'\n")
}
