package config

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/internal/systemtest"
)

// encryptedConfig has the form that SOPS gives a file. Even the header is encrypted.
const encryptedConfig = `#ENC[AES256_GCM,data:a,type:comment]
k3s:
    enabled: ENC[AES256_GCM,data:b,type:bool]
sops: {version: 3.13.1}
`

// useFakeSOPS makes a shell script the only program in PATH.
func useFakeSOPS(t *testing.T, script string) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "sops"), []byte("#!/bin/sh\n"+script), 0o700))
	t.Setenv("PATH", dir)
}

func TestConfigApply_DecryptsFileAndStillAsks(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	site := &clitest.FakeSite{Steps: []api.ConfigurationStep{api.ConfigurationApplied}}
	apply := append(clitest.ServeFakeSite(t, site), "config", "apply", clitest.WriteConfig(t, encryptedConfig))
	clitest.FakeTerminal(t)

	useFakeSOPS(t, "echo no key >&2; exit 128")
	r := clitest.Run(t, "yes\n", apply...)
	require.Equal(t, api.ExitUsage, r.Code)
	require.Contains(t, r.Stderr, "no key")

	useFakeSOPS(t, "printf '"+otherConfig+"'")
	require.Equal(t, api.ExitRefused, clitest.Run(t, "no\n", apply...).Code)
	require.Empty(t, site.Requests)
	r = clitest.Run(t, "yes\n", apply...)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Equal(t, otherConfig, site.Requests[0].Text)

	r = clitest.Run(t, encryptedConfig, "config", "validate", "-")
	require.Equal(t, api.ExitUsage, r.Code, "validation runs no program")
	require.Contains(t, r.Stderr, "sops decrypt")
}

func TestLogin_DecryptsFile(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	useFakeSOPS(t, "printf '#cloud-config\np2p.network_token: "+clitest.NewToken(t)+"'")
	r := clitest.Run(t, encryptedConfig, "login", "-", "--name", "home", "--yes", "--timeout", "1ms", "--address", "127.0.0.1:1")
	require.Equal(t, api.ExitTimeout, r.Code, r.Stderr)
}
