package os

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/image"
	"github.com/muster-edge/muster/upgrade/image/imagetest"
)

func TestPrintPlan_ListsDataToBeErased(t *testing.T) {
	var out bytes.Buffer
	printPlan(&out, deploy.Plan{
		Device: deploy.Device{
			Path: "/dev/sda", Model: "ACME", Size: 8 << 30, Contents: []string{`partition "home", 100 MiB`}, Removable: true,
		},
		Identity:   image.Identity{ID: strings.Repeat("5e", 32), Version: "v1"},
		Partitions: []deploy.Partition{{Name: "oem", Label: "COS_OEM", Size: 64 << 20}},
	})
	require.Equal(t, `/dev/sda: 8.00 GiB, ACME, removable
  WILL BE LOST: partition "home", 100 MiB
Image v1 (sha256:5e5e5e5e5e5e) will be installed with these partitions:
  1 oem         COS_OEM         64.0 MiB
`, out.String())
}

func TestInstallCommand_RejectsUnsignedImageWithKey(t *testing.T) {
	systemtest.Needs(t, "root")
	disk := filepath.Join(t.TempDir(), "disk")
	require.NoError(t, os.WriteFile(disk, nil, 0o600))
	require.NoError(t, os.Truncate(disk, 8<<30))
	attach := func(args ...string) string {
		out, err := exec.Command("losetup", args...).CombinedOutput()
		require.NoError(t, err, "%s", out)
		return strings.TrimSpace(string(out))
	}
	device := attach("-f", "--show", disk)
	t.Cleanup(func() { attach("-d", device) })
	before, err := os.Stat(disk)
	require.NoError(t, err)
	layout, _ := imagetest.Packed(t, "v1")
	r := clitest.Run(t, "", "os", "install", "--yes", "--device", device, "ocifile:"+layout,
		"--key", cosignTestdata+"ec.pub")
	require.Equal(t, api.ExitRefused, r.Code, r.Stderr)
	require.Contains(t, r.Stderr, "not signed")
	after, err := os.Stat(disk)
	require.NoError(t, err)
	require.Equal(t, before.Sys().(*syscall.Stat_t).Blocks, after.Sys().(*syscall.Stat_t).Blocks,
		"something was written")
}

func TestInstallCommand_ChangesNothingOnInvalidInput(t *testing.T) {
	dir := t.TempDir()
	good := filepath.Join(dir, "good.yaml")
	require.NoError(t, os.WriteFile(good, []byte("#cloud-config\nhostname: n1\n"), 0o600))
	for _, args := range [][]string{
		{"os", "install"},
		{"os", "install", "--device", "/dev/null", "dir:" + dir},
		{"os", "install", "--device", good, "dir:" + dir, "--yes"},
	} {
		require.Equal(t, api.ExitUsage, clitest.Run(t, "", args...).Code, args)
	}
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, entries, 1)
}
