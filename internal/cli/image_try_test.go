package cli

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/config"
)

func TestATrialWithoutAConfigurationIsASiteOfOne(t *testing.T) {
	cfg, warnings, err := config.Parse("trial", fmt.Appendf(nil, ownSite, newToken(t), "10m0s"), checkToken)
	require.NoError(t, err)
	require.Empty(t, warnings)
	require.True(t, foundsAlone(cfg))
}

func TestAMistakeEndsATrialBeforeItBegins(t *testing.T) {
	several := write(t, "#cloud-config\nhostname: n1\n")
	for want, args := range map[string][]string{
		"only images for linux/amd64": {"--platform", "linux/riscv64"},
		"have no BIOS":                {"--platform", "linux/arm64", "--firmware", "bios"},
		"needs some minutes":          {"--timeout", "0s"},
		"no p2p.network_token":        {"--config", several},
		"use bios, uefi or both":      {"--firmware", "coreboot"},
	} {
		r := muster(t, "", append([]string{"image", "try", "dir:" + t.TempDir()}, args...)...)
		require.Equal(t, api.ExitUsage, r.code, r.complain)
		require.Contains(t, r.complain, want)
	}
}

func TestATrialWithoutQEMUNamesThePackage(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	r := muster(t, "", "image", "try", "dir:"+t.TempDir())
	require.Equal(t, api.ExitFailed, r.code)
	require.Contains(t, r.complain, "apt-get install qemu-system-x86")
}
