package login

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/config"
	"github.com/muster-edge/muster/cli/node"
	"github.com/muster-edge/muster/cli/why"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/internal/systemtest"
)

func TestMain(m *testing.M) {
	clitest.Main(m, NewCommand, config.NewCommand, node.NewCommand, why.NewCommand)
}

func TestLogin_PrintsCommandForMaster(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	r := clitest.Run(t, "", "login")
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	id := regexp.MustCompile(`key of this machine is (12D3Koo\w+)`).FindStringSubmatch(r.Stdout)
	require.NotNil(t, id)
	require.Contains(t, r.Stdout, "muster user add "+id[1]+" --name ")
	require.Equal(t, r.Stdout, clitest.Run(t, "", "login").Stdout, "the key is reused")

	site := `{"version":1,"id":"5a17e","name":"site-5a17e","members":[{"id":"12D3KooWGzh1c4XDGNWQ1QC8NRMQHQk7tHkPhjYNDsqYtfKZ9zpq","hostname":"kiosk-1"}]}`
	r = clitest.Run(t, site, "login", "-", "--name", "berlin")
	require.Equal(t, api.ExitFailed, r.Code)
	require.Contains(t, r.Stderr, "saved the site file")
	require.Equal(t, "berlin\n", clitest.Run(t, "", "__complete", "nodes", "--site", "").Stdout[:7])
	require.Contains(t, clitest.Run(t, "", "--site", "berlin", "nodes").Stderr, "site berlin: cannot reach the agent on kiosk-1")
	t.Setenv(cmdutil.SiteEnv, "berlin")
	require.Contains(t, clitest.Run(t, "", "--node", "kiosk-9", "why").Stderr, "kiosk-1")

	require.Equal(t, api.ExitUsage, clitest.Run(t, "{}", "login", "-").Code)
	require.Equal(t, api.ExitUsage, clitest.Run(t, site, "login", "-", "--name", "../berlin").Code)
	require.Equal(t, api.ExitUsage, clitest.Run(t, "", "login", "nowhere.json").Code)
}

func TestLogin_ReplacesAnotherSiteOnlyOnRequest(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	cfg, err := client.DefaultConfig()
	require.NoError(t, err)
	require.NoError(t, cfg.SaveSite(api.Site{Version: api.SiteVersion, Name: "shop", Key: "aa"})) // not accepted yet
	site := `{"version":1,"id":"first","key":"aa","name":"x","members":[{"id":"m","hostname":"kiosk-1"}]}`
	other := strings.NewReplacer("first", "second", "aa", "bb").Replace(site)
	for _, step := range []struct{ file, flag, wantID string }{
		{other, "--replace=false", ""},
		{site, "--replace=false", "first"},
		{other, "--replace=false", "first"},
		{other, "--replace", "second"},
	} {
		r := clitest.Run(t, step.file, "login", "-", "--name", "shop", step.flag)
		saved, err := cfg.Site("shop")
		require.NoError(t, err)
		require.Equal(t, step.wantID, saved.ID)
		require.Equal(t, step.file == other && step.wantID != "second", r.Code == api.ExitUsage, r.Stderr)
	}
	recovered := strings.Replace(other, "{", `{"generation":4294967297,`, 1)
	require.Equal(t, api.ExitRefused, clitest.Run(t, recovered, "login", "-", "--name", "shop").Code)
}

func TestLogin_SavesNothingWithoutMachines(t *testing.T) {
	if systemtest.RanInChild(t) {
		return
	}
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	cfg, err := client.DefaultConfig()
	require.NoError(t, err)
	file := clitest.Run(t, "", "config", "init").Stdout
	login := func(text, address string) int {
		return clitest.Run(t, text, "login", "-", "--yes", "--timeout", "1ms", "--address", address).Code
	}
	require.Equal(t, api.ExitUsage, login("#cloud-config\nk3s.enabled: true\n", "127.0.0.1"))
	require.Equal(t, api.ExitUsage, login(file, "127.0.0.1:0"))
	require.Equal(t, api.ExitTimeout, login(file, "127.0.0.1:1"))
	require.NoError(t, cfg.WriteFile(client.InventoryFile, []byte("name\n"), 0o600))
	require.Equal(t, api.ExitRefused, login(file, "127.0.0.1:1"))
	require.Empty(t, cfg.Sites())
}
