package provision

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/image/imagetest"
)

const publicKey = "../../upgrade/image/testdata/cosign/ec.pub"

func TestDeployDisk_RequiresSignatureWhenKeyIsConfigured(t *testing.T) {
	systemtest.Needs(t, "root")
	key, err := filepath.Abs(publicKey)
	require.NoError(t, err)
	out := filepath.Join(t.TempDir(), "disk.raw")
	layout, _ := imagetest.Packed(t, "v1")
	r := clitest.Run(t, "", "deploy", "disk", "ocifile:"+layout, "--out", out,
		"--config", clitest.WriteConfig(t, "#cloud-config\ncosign-key: "+key+"\n"))
	require.Equal(t, api.ExitRefused, r.Code, r.Stderr)
	require.Contains(t, r.Stderr, "not signed")
	require.NoFileExists(t, out)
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
		"--key", publicKey)
	require.Equal(t, api.ExitRefused, r.Code, r.Stderr)
	require.Contains(t, r.Stderr, "not signed")
	after, err := os.Stat(disk)
	require.NoError(t, err)
	require.Equal(t, before.Sys().(*syscall.Stat_t).Blocks, after.Sys().(*syscall.Stat_t).Blocks,
		"something was written")
}
