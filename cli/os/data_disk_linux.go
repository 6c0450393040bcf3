package os

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/upgrade/datadisk"
)

func newDataDiskCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "data-disk DISK", Args: cobra.ExactArgs(1),
		Short: "Choose, replace or give up this machine's data disk",
		Long: `Choose the disk that is mounted on data_disk.path. A new machine with one empty disk does
not need this command.

A disk with one ext4 file system keeps its files. An empty disk is formatted, and the
files that the system disk has in that path move to it. If DISK is "none", the machine
stores new data on its system disk.`,
		Example: `  muster os data-disk /dev/sdb
  muster os data-disk /dev/sdb --wipe
  muster os data-disk none`,
	}
	confirm := cmdutil.AddConfirmFlags(c)
	wipe := c.Flags().Bool("wipe", false, "format the disk even if it has data")
	c.RunE = func(c *cobra.Command, args []string) error {
		if *wipe && args[0] == datadisk.None {
			return cmdutil.UsageError(errors.New("--wipe requires a disk"))
		}
		manager := datadisk.New(machine.Local(), node.DefaultStateDir)
		if manager == nil {
			return errors.New("a data disk requires Muster's OS, booted from the active or the passive slot")
		}
		chosen, err := manager.Choose(args[0], *wipe, func(plan string) (bool, error) {
			fmt.Fprintln(c.ErrOrStderr(), plan)
			return confirm.AskTyped(c, args[0])
		})
		if chosen {
			fmt.Fprintln(c.OutOrStdout(), "The choice is recorded. A node that is waiting for its data disk applies it "+
				"within a minute; any other needs `muster node reboot`.")
		}
		return cmdutil.OSError(err)
	}
	return c
}
