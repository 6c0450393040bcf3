package config

import (
	"bytes"
	"encoding/json"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/k3s/release"
	"github.com/muster-edge/muster/node/staging"
)

func TestConfigInit_ChannelWorksWhenUncommented(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	root, err := os.ReadFile("../../upgrade/image/testdata/cosign3/trusted_root.json")
	require.NoError(t, err)
	var line bytes.Buffer
	require.NoError(t, json.Compact(&line, root)) // as cosign prints it
	text := regexp.MustCompile(`(?m)^# (upgrade:|cosign-key:|  certificate-|  trusted-root:)`).
		ReplaceAllString(clitest.Run(t, "", "config", "init").Stdout, "$1")
	text = strings.Replace(text, "'JSON'", "'"+line.String()+"'", 1)
	r := clitest.Run(t, text, "config", "validate", "-")
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Empty(t, r.Stderr)

	cfg, _, err := config.Parse("site.yaml", []byte(text), nil)
	require.NoError(t, err)
	minor := regexp.MustCompile(`\d+\.\d+`).FindString(release.DefaultVersion)
	require.Equal(t, "ghcr.io/muster-edge/os:k8s-"+minor, cfg.Upgrade.Follow)
	keys, _, err := staging.SigningKeys(cfg)
	require.NoError(t, err)
	require.Len(t, keys, 1)

	page, err := os.ReadFile("../../docs/reference/release.md")
	require.NoError(t, err)
	signer, _, _ := strings.Cut(keys[0], "trusted-root:")
	require.Contains(t, string(page), signer, "the published policy")
}
