package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/internal/systemtest"
)

// A local command must reject --site rather than act on this machine.
func TestSiteFlag_IsRejectedByLocalCommands(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	for _, args := range [][]string{
		{"--site", "berlin", "os", "drift"},
		{"os", "drift", "--site", "berlin"},
		{"--site", "berlin", "os", "upgrade", "dir:/nowhere"},
		{"--site", "berlin", "node", "leave", "--yes"},
		{"--node", "kiosk-7", "os", "drift"},
	} {
		r := clitest.Run(t, "", args...)
		require.Equal(t, api.ExitUsage, r.Code, args)
		require.Contains(t, r.Stderr, "runs only on the local machine", args)
	}
	require.Contains(t, clitest.Run(t, "", "--site", "berlin", "node", "reboot").Stderr, "--node is required")
	require.Contains(t, clitest.Run(t, "", "--site", "berlin", "rollout", "start", "oci:box").Stderr, "`muster login FILE`")
	require.Contains(t, clitest.Run(t, "", "--site", "berlin", "nodez").Stderr, "did you mean")
	require.Contains(t, clitest.Run(t, "", "--node", "kiosk-7", "nodes").Stderr, "--node requires --site")
	require.Contains(t, clitest.Run(t, "", "--site", "berlin", "nodes").Stderr, "`muster login FILE`")
}

func TestChanges_DoNotReadStatusFromWorker(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	// Nothing is reachable, so the error shows whether the worker was dialled.
	site := `{"version":1,"id":"5a17e","name":"berlin","members":[
		{"id":"12D3KooWGzh1c4XDGNWQ1QC8NRMQHQk7tHkPhjYNDsqYtfKZ9zpq","hostname":"kiosk-1","master":true},
		{"id":"12D3KooWHFrmLWTTDD4NodngtRMEVYgxrsDMp4F9iSwYntZ9WjHa","hostname":"kiosk-2"}]}`
	clitest.Run(t, site, "login", "-")
	require.Contains(t, clitest.Run(t, "", "--site", "berlin", "nodes").Stderr, "kiosk-2")
	for _, args := range [][]string{
		{"config", "apply", "--yes", "-"},
		{"config", "show"},
		{"user", "remove", "anna"},
		{"token", "show"},
		{"node", "revoke", "kiosk-3", "--yes"},
	} {
		r := clitest.Run(t, "#cloud-config\np2p: {loglevel: warn}\n", append([]string{"--site", "berlin"}, args...)...)
		require.Equal(t, api.ExitFailed, r.Code, args)
		require.Contains(t, r.Stderr, "needs a master", args)
		require.NotContains(t, r.Stderr, "kiosk-2", args)
	}

	require.Equal(t, api.ExitUsage, clitest.Run(t, "", "--site", "berlin", "--node", "kiosk-2", "login").Code)
	require.Equal(t, api.ExitTimeout, clitest.Run(t, "", "--site", "berlin", "login", "--timeout", "1ms").Code)
	require.Equal(t, api.ExitUsage, clitest.Run(t, site, "--site", "berlin", "login", "-").Code)
}

func TestTarget_DefaultsToOnlySite(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	cfg, err := client.DefaultConfig()
	require.NoError(t, err)
	target := func(line string) string {
		c, flags, err := NewRootCommand().Find(strings.Fields(line))
		require.NoError(t, err)
		require.NoError(t, c.ParseFlags(flags))
		site, _ := cmdutil.Target(c)
		return site
	}
	require.NoError(t, cfg.SaveSite(api.Site{Version: api.SiteVersion, Name: "home", Key: "aa"}))
	require.Empty(t, target("status"), "on a node")

	old := cmdutil.IsNode
	cmdutil.IsNode = func() bool { return false }
	t.Cleanup(func() { cmdutil.IsNode = old })
	require.Equal(t, "home", target("status"))
	for _, line := range []string{"os status", "os reset", "status --run-dir /run/other", "ui --sites all", "version"} {
		require.Empty(t, target(line), line)
	}

	require.NoError(t, cfg.SaveSite(api.Site{Version: api.SiteVersion, Name: "work", Key: "bb"}))
	require.Empty(t, target("status"), "with two sites")
	require.NoError(t, cfg.Forget("work"))
	require.NoError(t, cfg.WriteFile(client.InventoryFile, []byte("name\n"), 0o600))
	require.Empty(t, target("status"), "in a fleet")
}
