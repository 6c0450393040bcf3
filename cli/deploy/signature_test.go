package deploy

import (
	"path/filepath"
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
