package image

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/config"
)

func TestImageTry_DefaultsToSingleNodeSite(t *testing.T) {
	cfg, warnings, err := config.Parse("trial", fmt.Appendf(nil, standaloneConfig, clitest.NewToken(t), "10m0s"), cmdutil.CheckToken)
	require.NoError(t, err)
	require.Empty(t, warnings)
	require.True(t, isStandalone(cfg))
}

func TestImageTry_RejectsInvalidInputBeforeBoot(t *testing.T) {
	several := clitest.WriteConfig(t, "#cloud-config\nhostname: n1\n")
	for want, args := range map[string][]string{
		"only images for linux/amd64":  {"--platform", "linux/riscv64"},
		"has no BIOS":                  {"--platform", "linux/arm64", "--firmware", "bios"},
		"must be positive":             {"--timeout", "0s"},
		"p2p.network_token is not set": {"--config", several},
		"use bios, uefi or both":       {"--firmware", "coreboot"},
	} {
		r := clitest.Run(t, "", append([]string{"image", "try", "dir:" + t.TempDir()}, args...)...)
		require.Equal(t, api.ExitUsage, r.Code, r.Stderr)
		require.Contains(t, r.Stderr, want)
	}
}

func TestImageTry_NamesMissingQEMUPackage(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	r := clitest.Run(t, "", "image", "try", "dir:"+t.TempDir())
	require.Equal(t, api.ExitFailed, r.Code)
	require.Contains(t, r.Stderr, "apt-get install qemu-system-x86")
}
