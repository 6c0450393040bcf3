package upgrade

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/filesystem/fat32"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/upgrade/grub"
)

func TestUpgrade_UpdatesBootLoader(t *testing.T) {
	const size = 4 * mib
	esp := filepath.Join(t.TempDir(), "esp")
	require.NoError(t, os.WriteFile(esp, make([]byte, size), 0o600))
	change := func(fn func(*os.File)) {
		f, err := os.OpenFile(esp, os.O_RDWR, 0)
		require.NoError(t, err)
		defer f.Close()
		fn(f)
	}
	change(func(f *os.File) {
		fat, err := fat32.Create(file.New(f, false), size-4096, 0, 512, LabelGRUB, true)
		require.NoError(t, err)
		require.NoError(t, grub.Files{"/EFI/BOOT/BOOTX64.EFI": []byte("first")}.Create(fat))
	})
	_, m := bootFresh(t, bootedActive)
	m.loader = loaderDevices{efi: esp}
	for _, step := range []struct{ version, loader, starts string }{
		{"v2", "first", "first"}, {"v3", "second", "second"}, {"v4", "", "second"}, {"v5", "third", "third"},
	} {
		_, err := m.Upgrade(t.Context(), &fakeImage{version: step.version, loader: step.loader}, Options{Force: true})
		require.NoError(t, err)
		change(func(f *os.File) {
			fat, err := fat32.Read(file.New(f, true), size, 0, 512)
			require.NoError(t, err)
			text, err := fat.ReadFile("/EFI/BOOT/BOOTX64.EFI")
			require.NoError(t, err)
			require.Equal(t, step.starts, string(text), step.version)
		})
	}
}
