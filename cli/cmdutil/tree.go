package cmdutil

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// AddToGroup adds commands to a top-level command that another package defines. It panics if root has no such group.
func AddToGroup(root *cobra.Command, group string, commands ...*cobra.Command) {
	for _, c := range root.Commands() {
		if c.Name() == group {
			c.AddCommand(commands...)
			return
		}
	}
	panic("no command group " + group)
}

// FinishRoot gives root and its subcommands their common flags and usage errors. Call it after adding all commands.
func FinishRoot(root *cobra.Command) *cobra.Command {
	root.PersistentPreRunE = CheckTargetFlags
	root.SilenceErrors = true
	root.SilenceUsage = true
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok && unknown.GetSpecifiedName() == SitesFlag {
			return sitesUnsupportedError(root)
		}
		return UsageError(fmt.Errorf("%w; see `%s --help`", err, c.CommandPath()))
	})
	root.InitDefaultHelpCmd() // cobra would add it too late for WrapArgs
	WrapArgs(root)
	AddTargetFlags(AllowFlags(root, SiteFlag, NodeFlag))
	return root
}
