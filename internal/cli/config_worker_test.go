//go:build linux

package cli

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

func TestConfigValidate_WarnsOfPlainTextPassword(t *testing.T) {
	r := muster(t, "#cloud-config\nusers: [{name: ada, passwd: S3cret}]\n", "config", "validate", "-")
	require.Equal(t, api.ExitDone, r.code)
	require.Contains(t, r.complain, "password of user ada")
	require.NotContains(t, r.stdout+r.complain, "S3cret")
}

func TestConfigWorkerPart_PrintsFileWithoutMasterSettings(t *testing.T) {
	r := muster(t, "#cloud-config\nk3s: {env: {KEY: S3cret}}\n", "config", "worker-part", "-")
	require.Equal(t, api.ExitDone, r.code)
	require.Equal(t, "#cloud-config\nk3s:\n  env: {}\n  from_site: true\n", r.stdout)
}

func TestConfigApply_SendsWorkerSignature(t *testing.T) {
	file := write(t, "#cloud-config\nk3s: {env: {KEY: S3cret}}\n")
	require.NoError(t, os.WriteFile(file+".worker.sig", []byte("MEUC\n"), 0o600))
	site := &configured{steps: []api.ConfigurationStep{api.ConfigurationTaken}}
	r := muster(t, "", append(serveConfigured(t, site), "config", "apply", "--yes", file)...)
	require.Equal(t, api.ExitDone, r.code, r.complain)
	require.Equal(t, "MEUC", site.asked[0].WorkerSignature)
}
