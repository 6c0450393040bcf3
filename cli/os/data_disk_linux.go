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
stores new data on its system disk.

The data disk is encrypted if the system disk is, and a plaintext one is then refused.
If an earlier installation encrypted the disk, its recovery key is read from standard
input and replaced with this machine's.`,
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
		chosen, err := manager.Choose(c.Context(), args[0], *wipe, dataDiskPrompt{c, confirm, args[0]})
		if chosen {
			fmt.Fprintln(c.OutOrStdout(), "The choice is recorded. A node that is waiting for its data disk applies it "+
				"within a minute; any other needs `muster node reboot`.")
		}
		return cmdutil.OSError(err)
	}
	return c
}

// dataDiskPrompt implements [datadisk.Admin].
type dataDiskPrompt struct {
	c       *cobra.Command
	confirm *cmdutil.Confirmation
	disk    string
}

func (p dataDiskPrompt) Confirm(plan string) (bool, error) {
	fmt.Fprintln(p.c.ErrOrStderr(), plan)
	return p.confirm.AskTyped(p.c, p.disk)
}

func (p dataDiskPrompt) RecoveryKey() (string, error) {
	if cmdutil.IsTerminal(p.c.InOrStdin()) {
		fmt.Fprintln(p.c.ErrOrStderr(), "Type the recovery key, and then press Enter and Ctrl-D:")
	}
	key, err := cmdutil.ReadInput(p.c, "-", 1<<10)
	return string(key), err
}
