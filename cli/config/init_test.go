package config

import (
	"crypto/ed25519"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/config"
)

func TestConfigInit_GivesOwnerTwoWaysIn(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("XDG_CONFIG_HOME", home)
	t.Setenv("USER", "root")
	require.Contains(t, clitest.Run(t, "", "config", "init").Stderr, "no second way in")

	public, _, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	key, err := ssh.NewPublicKey(public)
	require.NoError(t, err)
	line := strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key)))
	require.NoError(t, os.Mkdir(home+"/.ssh", 0o700))
	require.NoError(t, os.WriteFile(home+"/.ssh/id_ed25519.pub", []byte(line+" not: {{ YAML\n"), 0o600))
	r := clitest.Run(t, "", "config", "init", "--name", "attic", "--masters", "5", "--vip", "192.168.1.9")
	require.Contains(t, r.Stdout, line+"\n", r.Stderr)
	cfg, warnings, err := config.Parse("site.yaml", []byte(r.Stdout), nil)
	require.NoError(t, err)
	require.Empty(t, warnings)
	require.Equal(t, 5, cfg.P2P.Masters())
	require.Equal(t, "192.168.1.9", cfg.KubeVIP.EIP.String())
	require.True(t, cfg.P2P.DisableDHT)
	require.Equal(t, "admin", cfg.P2P.Users[0].Role)
	require.Contains(t, clitest.Run(t, "", "login").Stdout, cfg.P2P.Users[0].Key)
	site, err := client.SiteOfConfig("site.yaml", []byte(r.Stdout))
	require.NoError(t, err)
	require.Equal(t, "attic", site.Name)

	uncommented := regexp.MustCompile(`# (join:|vpn:|args:|install:|nodes:|  - --)`).ReplaceAllString(r.Stdout, "$1")
	cfg, _, err = config.Parse("site.yaml", []byte(uncommented), nil)
	require.NoError(t, err)
	require.Len(t, cfg.K3s.Args, 6)
}

func TestConfigInit_SaysWhoCanJoin(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	for join, args := range map[string]string{"lan": "config init", "approval": "config init --join approval"} {
		r := clitest.Run(t, "", strings.Fields(args)...)
		require.Contains(t, r.Stderr, joinNotes[join])
		cfg, _, err := config.Parse("site.yaml", []byte(r.Stdout), nil)
		require.NoError(t, err)
		require.EqualValues(t, join, cfg.P2P.Join)
	}
}

func TestConfigInit_RejectsBadFlags(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	file := filepath.Join(t.TempDir(), "site.yaml")
	for _, flag := range []string{"--masters=2", "--masters=0", "--name=My Home", "--join=open", "--vip=nas", "--vip=127.0.0.1"} {
		require.Equal(t, api.ExitUsage, clitest.Run(t, "", "config", "init", flag, "--out", file).Code, flag)
		require.NoFileExists(t, file)
	}
}
