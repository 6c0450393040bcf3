// Package cli is the muster command line: the root command, and the commands that run on every operating system.
package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/cli/cmdutil"
)

// Main runs the command that args name and returns its exit code.
func Main(args []string) int { return cmdutil.Run(NewRootCommand(), args) }

// NewRootCommand returns the muster command with all of its subcommands.
func NewRootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "muster",
		Short: "Turn identical machines into a Kubernetes site",
		Long: `Muster turns identical machines into a Kubernetes site by themselves. Give every
machine the same cloud-config with the same network token and switch them on:
they find each other, agree who is master and who is worker and which addresses
they have, bring up an encrypted mesh and install K3s.

Start with:
  muster token generate            make the one secret that the machines share
  muster config validate FILE      check a cloud-config before it is flashed
  muster lab up --nodes 3 --config FILE   try it on this machine
  muster deploy disk --image REF --config FILE --out disk.raw   a disk that boots into a node
  muster join TOKEN                make this machine a node; it keeps its operating system
  muster pair SIX WORDS            let in the machine that shows these words
On a node:
  muster why                       what is wrong or pending on this node
  muster nodes                     who is here, in which role, under which address
  muster rollout start REF         bring the whole site to another image
  muster config apply FILE         give the whole site another configuration
  muster upgrade --source REF      write another image beside the one that runs
  muster state                     what is in the slots, what is good, what happened last
From a laptop:
  muster login                     what lets it ask a site; then the same commands take --site
  muster --site NAME ui            the site in the browser

Exit codes: 0 done, 1 failed, 2 wrong usage or configuration, 3 waiting timed
out, 4 refused by policy.`,
		Version:       api.Version,
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.PersistentFlags().String("run-dir", api.DefaultRunDir, "where the agent's socket is")
	cmdutil.AddSiteFlags(root)
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		return cmdutil.UsageError(fmt.Errorf("%w; see `%s --help`", err, c.CommandPath()))
	})
	root.AddCommand(
		newTokenCommand(), newLoginCommand(), newUserCommand(), newUICommand(), newKubeconfigCommand(),
		newCredentialCommand(), newForwardCommand(), newPolicyCommand(), newDNSCommand(), newLedgerCommand(),
		newNodeCommand(), newConfigCommand(), newRebootCommand(), newSiteCommand(), newClusterCommand(), newRolloutCommand(),
		newSupportCommand(), newWitnessCommand(), newVersionCommand(),
	)
	root.AddCommand(newQueryCommands()...)
	addLinuxCommands(root)
	root.InitDefaultHelpCmd() // cobra would add it too late for WrapArgs
	cmdutil.WrapArgs(root)
	return root
}

func newVersionCommand() *cobra.Command {
	return &cobra.Command{
		Use: "version", Args: cobra.NoArgs, Short: "Print the version of this program",
		RunE: func(c *cobra.Command, _ []string) error {
			return cmdutil.Printf(c, "muster version %s\n", api.Version)
		},
	}
}
