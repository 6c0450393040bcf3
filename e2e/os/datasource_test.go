package os_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// A generic image takes its configuration from a config drive, which is needed only on the first boot.
func TestConfigDrive_ConfigPersistsAfterRemoval(t *testing.T) {
	parallel(t)
	dir, err := os.MkdirTemp(workDir, "cidata-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	pathTo := func(name string) string { return filepath.Join(dir, name) }
	muster, err := musterBinary()
	require.NoError(t, err)
	runCommand(t, muster, "deploy", "disk", "ocifile:"+bareSystem.image(t).layout, "--size", "10G",
		"--cmdline", emulatedCmdline, "--out", pathTo("disk.raw"))

	require.NoError(t, os.WriteFile(pathTo("user-data"), []byte(siteConfig(t, 1, false)), 0o600))
	require.NoError(t, os.WriteFile(pathTo("meta-data"), []byte("local-hostname: till\n"), 0o600))
	runCommand(t, "mformat", "-C", "-i", pathTo("cidata.raw"), "-f", "1440", "-v", "CIDATA", "::")
	runCommand(t, "mcopy", "-i", pathTo("cidata.raw"), pathTo("user-data"), pathTo("meta-data"), "::")

	disk := newOverlay(t, pathTo("disk.raw"))
	m := startMachine(t, vm.Options{Disk: disk, ExtraDisks: []string{pathTo("cidata.raw")}})
	m.waitReady()
	require.Equal(t, "till", m.sh("hostname"))
	require.Contains(t, m.sh("muster config show"), "/oem/95_userdata/userdata.yaml")
	require.Equal(t, "done", m.sh("cat /etc/stage-initramfs"), "also what had its time before")
	identity := m.identity()
	m.powerOff()

	m = startMachine(t, vm.Options{Disk: disk})
	m.waitReady()
	require.Equal(t, "till", m.sh("hostname"))
	require.Equal(t, identity, m.identity())
}
