package cli

import (
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/agent"
	"github.com/muster-edge/muster/cli/bundle"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/config"
	"github.com/muster-edge/muster/cli/deploy"
	"github.com/muster-edge/muster/cli/image"
	"github.com/muster-edge/muster/cli/internal"
	"github.com/muster-edge/muster/cli/lab"
	"github.com/muster-edge/muster/cli/os"
	"github.com/muster-edge/muster/cli/relay"
	"github.com/muster-edge/muster/cli/site"
)

// addLinuxCommands adds the commands that need Linux.
func addLinuxCommands(root *cobra.Command) {
	root.AddCommand(agent.NewCommand(), bundle.NewCommand(), deploy.NewCommand(), image.NewCommand(), lab.NewCommand())
	cmdutil.AddToGroup(root, "config", config.LinuxCommands()...)
	cmdutil.AddToGroup(root, "internal", internal.LinuxCommands()...)
	cmdutil.AddToGroup(root, "internal", lab.NewInitCommand())
	cmdutil.AddToGroup(root, "os", os.LinuxCommands()...)
	cmdutil.AddToGroup(root, "relay", relay.LinuxCommands()...)
	cmdutil.AddToGroup(root, "site", site.LinuxCommands()...)
}
