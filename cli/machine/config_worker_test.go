package machine

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
)

func TestConfigValidate_WarnsOfPlainTextPassword(t *testing.T) {
	r := clitest.Run(t, "#cloud-config\nusers: [{name: ada, passwd: S3cret}]\n", "config", "validate", "-")
	require.Equal(t, api.ExitOK, r.Code)
	require.Contains(t, r.Stderr, "password of user ada")
	require.NotContains(t, r.Stdout+r.Stderr, "S3cret")
}

func TestConfigWorkerPart_PrintsFileWithoutMasterSettings(t *testing.T) {
	r := clitest.Run(t, "#cloud-config\nk3s: {env: {KEY: S3cret}}\n", "config", "worker-part", "-")
	require.Equal(t, api.ExitOK, r.Code)
	require.Equal(t, "#cloud-config\nk3s:\n  env: {}\n  from_site: true\n", r.Stdout)
}

func TestConfigApply_SendsWorkerSignature(t *testing.T) {
	file := clitest.WriteConfig(t, "#cloud-config\nk3s: {env: {KEY: S3cret}}\n")
	require.NoError(t, os.WriteFile(file+".worker.sig", []byte("MEUC\n"), 0o600))
	site := &clitest.FakeSite{Steps: []api.ConfigurationStep{api.ConfigurationApplied}}
	r := clitest.Run(t, "", append(clitest.ServeFakeSite(t, site), "config", "apply", "--yes", file)...)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Equal(t, "MEUC", site.Requests[0].WorkerSignature)
}
