package os

import (
	"errors"
	"io"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
)

func newRecoverDiskCommand() *cobra.Command {
	return &cobra.Command{
		Use: "recover-disk", Args: cobra.NoArgs,
		Short: "Restore automatic unlock of an encrypted disk with its recovery key",
		Long: `Restore automatic disk unlock after the mainboard was replaced or the TPM was cleared.
Run this in the recovery system. The recovery key is read from standard input.

Get the key from a master with ` + "`muster node recovery-key`" + `. Never decrypt a key file
taken from the locked machine: an attacker could have replaced it with any other secret
that is encrypted to your SSH key.`,
		Example: "  ssh ada@kiosk-7 sudo muster os recover-disk    # type the key, then Enter and Ctrl-D",
		RunE: func(c *cobra.Command, _ []string) error {
			m, boot, err := machine.Booted()
			if err != nil {
				return err
			}
			if boot.Slot != upgrade.Recovery {
				return cmdutil.RefusedError(errors.New("the disk is already unlocked; this command is for a " +
					"locked disk, and runs only in the recovery system"))
			}
			key, err := io.ReadAll(io.LimitReader(cmdutil.Interruptible(c.Context(), c.InOrStdin()), 1<<10))
			if err != nil {
				return err
			}
			recoverFn := diskcrypt.New(m.PersistentDevice, "", machine.OEMDir).Recover
			if s := diskcrypt.NewSecrets(machine.OEMDir); s.IsLocked() {
				recoverFn = s.Recover
			}
			if err := recoverFn(c.Context(), string(key)); err != nil {
				return cmdutil.OSError(err)
			}
			return cmdutil.Println(c, "automatic disk unlock is restored, and will take effect at the next boot")
		},
	}
}
