// Package cli assembles the muster command line from one package for each command, which has that command's name.
//
// A command parses its flags, calls a library and prints. Packages cmdutil, fanout, fleetutil and machine hold what
// several commands share. Commands that need Linux are added in root_linux.go.
package cli

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/config"
	"github.com/muster-edge/muster/cli/fleet"
	"github.com/muster-edge/muster/cli/internal"
	"github.com/muster-edge/muster/cli/kubeconfig"
	"github.com/muster-edge/muster/cli/login"
	"github.com/muster-edge/muster/cli/logs"
	"github.com/muster-edge/muster/cli/node"
	"github.com/muster-edge/muster/cli/os"
	"github.com/muster-edge/muster/cli/relay"
	"github.com/muster-edge/muster/cli/rollout"
	"github.com/muster-edge/muster/cli/site"
	"github.com/muster-edge/muster/cli/snapshot"
	"github.com/muster-edge/muster/cli/ssh"
	"github.com/muster-edge/muster/cli/status"
	"github.com/muster-edge/muster/cli/support"
	"github.com/muster-edge/muster/cli/token"
	"github.com/muster-edge/muster/cli/ui"
	"github.com/muster-edge/muster/cli/user"
	"github.com/muster-edge/muster/cli/why"
)

// Main runs the command that args name and returns its exit code.
func Main(args []string) int { return cmdutil.Run(NewRootCommand(), args) }

// NewRootCommand returns the muster command with all of its subcommands.
func NewRootCommand() *cobra.Command { return newRootCommand(addLinuxCommands) }

func newRootCommand(addPlatformCommands func(root *cobra.Command)) *cobra.Command {
	root := &cobra.Command{
		Use:   "muster",
		Short: "Turn identical machines into a K3s cluster",
		Long: `Muster turns identical machines into a K3s cluster, called a site. Boot them with
the same cloud-config: they discover each other, assign roles and addresses, set
up an encrypted mesh and start K3s.

On a node, a command acts on that node and its site. On a laptop, it acts on the site
that you have logged in to, also if it is marked "(on a master)". If there are
several, add --site NAME.

Exit codes: 0 success, 1 failure, 2 usage or configuration error, 3 timeout,
4 refused by policy.`,
		Example: `  muster config init --out site.yaml            # configure a new site
  muster lab up --nodes 3 --config site.yaml    # try it on this machine
  muster login site.yaml                        # connect to the machines that have it
  muster why                                    # show what is wrong`,
		Version: api.Version,
	}
	root.AddCommand(
		config.NewCommand(), fleet.NewCommand(), internal.NewCommand(), kubeconfig.NewCommand(), login.NewCommand(),
		logs.NewCommand(), node.NewCommand(), os.NewCommand(), relay.NewCommand(), rollout.NewCommand(),
		site.NewCommand(), snapshot.NewCommand(), ssh.NewCommand(), status.NewCommand(), support.NewCommand(),
		token.NewCommand(), ui.NewCommand(), user.NewCommand(), newVersionCommand(), why.NewCommand(),
	)
	addPlatformCommands(root)
	ssh.AddRemoteRepair(root)
	addGroups(root)
	cmdutil.FinishRoot(root).PersistentPreRunE = func(c *cobra.Command, args []string) error {
		warnOfRegistryFlags(c, args)
		return cmp.Or(cmdutil.CheckTargetFlags(c, args), checkFlagLimits(c, args))
	}
	return root
}

// commandGroups are the sections of `muster --help`.
var commandGroups = []struct{ title, commands string }{
	{"Inspect and connect", "kubeconfig login logs ssh status support ui why"},
	{"Manage", "config fleet node os rollout site snapshot token user"},
	{"Build and install", "bundle deploy image lab"},
	{"Services", "agent relay"},
	{"Other", "version"},
}

// addGroups assigns root's commands to their groups. It omits groups that have no commands on this platform.
func addGroups(root *cobra.Command) {
	for _, group := range commandGroups {
		names := strings.Fields(group.commands)
		for _, c := range root.Commands() {
			if !slices.Contains(names, c.Name()) {
				continue
			}
			if !root.ContainsGroup(group.title) {
				root.AddGroup(&cobra.Group{ID: group.title, Title: group.title + ":"})
			}
			c.GroupID = group.title
		}
	}
	root.SetHelpCommandGroupID("Other")
	root.SetCompletionCommandGroupID("Other")
}

func newVersionCommand() *cobra.Command {
	return &cobra.Command{
		Use: "version", Args: cobra.NoArgs,
		Short: "Print the Muster version",
		RunE: func(c *cobra.Command, _ []string) error {
			return cmdutil.Printf(c, "muster version %s\n", api.Version)
		},
	}
}
