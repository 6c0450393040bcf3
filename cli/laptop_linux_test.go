package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
)

// useLaptopCommands gives the test the command tree of macOS and Windows.
func useLaptopCommands(t *testing.T) {
	clitest.NewRoot = func() *cobra.Command { return newRootCommand(func(*cobra.Command) {}) }
	t.Cleanup(func() { clitest.NewRoot = NewRootCommand })
	require.Equal(t, api.ExitUsage, clitest.Run(t, "", "config", "stages", "list").Code)
}

func TestLaptop_CreatesValidatesAndAppliesConfiguration(t *testing.T) {
	useLaptopCommands(t)
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	site := &clitest.FakeSite{Steps: []api.ConfigurationStep{api.ConfigurationApplied}}
	apply := strings.Join(clitest.ServeFakeSite(t, site), " ") + " config apply --yes"
	valid := filepath.Join(t.TempDir(), "site.yaml")
	require.Equal(t, api.ExitOK, clitest.Run(t, "", "config", "init", "--out", valid).Code)
	invalid := clitest.WriteConfig(t, "#cloud-config\np2p.mastrs: three\n")

	for _, command := range []string{"config validate", "config show --config", apply} {
		r := clitest.Run(t, "", append(strings.Fields(command), invalid)...)
		require.Equal(t, api.ExitUsage, r.Code, command)
		require.Contains(t, r.Stderr, invalid+":2:1: p2p.mastrs")
		r = clitest.Run(t, "", append(strings.Fields(command), valid)...)
		require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	}
	require.Len(t, site.Requests, 1)
}
