package cmdutil

import "github.com/spf13/cobra"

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
