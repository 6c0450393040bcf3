package upgrade

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// Another disk's data must not be wiped, nor its slots overwritten.
func TestDeviceFinder_UsesBootDisk(t *testing.T) {
	dir := t.TempDir()
	f := deviceFinder{sysfs: filepath.Join(dir, "class"), linkDir: filepath.Join(dir, "disk"), bootDevice: "/dev/sdb5"}
	put := func(path, text string) {
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}
	for _, disk := range []string{"sda", "sdb"} {
		for number, name := range map[string]string{"1": "bios", "2": "efi", "5": "state", "6": "persistent"} {
			put(filepath.Join(dir, "devices", disk, disk+number, "uevent"), "PARTN="+number+"\nPARTNAME="+name+"\n")
			require.NoError(t, os.MkdirAll(f.sysfs, 0o755))
			require.NoError(t, os.Symlink(filepath.Join(dir, "devices", disk, disk+number),
				filepath.Join(f.sysfs, disk+number)))
		}
	}
	put(filepath.Join(f.linkDir, "by-label", LabelPersistent), "of sda")
	require.Equal(t, "/dev/sdb6", f.device(LabelPersistent, "persistent"))
	require.Equal(t, "/dev/sdb5", f.device(LabelState, "state"))
	require.Equal(t, loaderDevices{disk: "/dev/sdb", bios: "/dev/sdb1", efi: "/dev/sdb2"}, f.loader())
	f.bootDevice = "/dev/vda" // a disk that has no such partition
	require.Equal(t, filepath.Join(f.linkDir, "by-label", LabelPersistent), f.device(LabelPersistent, "persistent"))
	require.Equal(t, loaderDevices{}, f.loader())
	f.bootDevice = ""
	require.Equal(t, filepath.Join(f.linkDir, "by-partlabel/state"), f.device(LabelState, "state"))
}
