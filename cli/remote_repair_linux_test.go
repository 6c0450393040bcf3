package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/os"
	"github.com/muster-edge/muster/cli/site"
	"github.com/muster-edge/muster/cli/ssh"
)

func TestRemoteRepair_LosesDataOnlyOnOneNamedMachine(t *testing.T) {
	for _, command := range []string{"os reset", "site recover", "os data-disk none"} {
		for target, want := range map[string]string{"--site=shop": "--node", "--sites=all": "--sites works only"} {
			r := clitest.Run(t, "", append(strings.Fields(command), target, "--yes")...)
			require.Equal(t, api.ExitUsage, r.Code)
			require.Contains(t, r.Stderr, want)
		}
	}
}

func TestRemoteRepair_ExistsOnOtherPlatforms(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	root := &cobra.Command{Use: "muster", SilenceErrors: true, SilenceUsage: true}
	root.AddCommand(site.NewCommand(), os.NewCommand())
	ssh.AddRemoteRepair(root)
	cmdutil.WrapArgs(root)
	cmdutil.AddTargetFlags(root)
	root.SetArgs([]string{"--site", "nowhere", "os", "reset", "--node=box", "--yes"})
	require.ErrorContains(t, cmdutil.Execute(t.Context(), root), "nowhere")
}
