package machine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
)

const oemDir = "/oem"

// newDiskCommand returns the commands that unlock an encrypted disk, for muster-init and for recovery.
func newDiskCommand() *cobra.Command {
	parent := &cobra.Command{Use: "disk", Hidden: true, Short: "Unlock this machine's encrypted disk"}
	var encrypt bool
	open := &cobra.Command{
		Use: "open DEVICE NAME", Args: cobra.ExactArgs(2), Hidden: true,
		Short: "Unlock an encrypted partition as /dev/mapper/NAME (run by muster-init)",
		Long: `Unlock an encrypted partition. The last line of standard output is the mapped device;
earlier lines are messages for the console. The command keeps running if peers may need
this machine to unlock their own disks.`,
		RunE: func(c *cobra.Command, args []string) error {
			p := diskcrypt.New(args[0], args[1], oemDir)
			p.Notify = func(text string) { fmt.Fprintln(c.OutOrStdout(), text) }
			rescueWhenStalled(&p.Keys)
			var owners []string
			stages, err := config.LoadStages(stageSources(nil))
			if err == nil {
				owners, err = stages.SSHKeys()
			}
			if err != nil {
				fmt.Fprintln(c.ErrOrStderr(), "muster:", err) // the recipients of the recovery key are then unknown
			}
			err = p.Open(c.Context(), encrypt, owners)
			if errors.Is(err, diskcrypt.ErrNotEncrypted) {
				return cmdutil.RefusedError(err)
			}
			if err == nil {
				_, err = fmt.Fprintln(c.OutOrStdout(), p.MappedDevice())
			}
			p.Wait()
			return err
		},
	}
	open.Flags().BoolVar(&encrypt, "encrypt", false, "encrypt the partition first if it has never been used")
	var timeout time.Duration
	secrets := &cobra.Command{
		Use: "secrets", Args: cobra.NoArgs, Hidden: true,
		Short: "Unlock the encrypted files in /oem (run by muster-init)",
		Long:  `Unlock the encrypted files in /oem. The output has the format of ` + "`muster disk open`" + `.`,
		RunE: func(c *cobra.Command, _ []string) error {
			s := diskcrypt.NewSecrets(oemDir)
			s.Notify = func(text string) { fmt.Fprintln(c.OutOrStdout(), text) }
			rescueWhenStalled(&s.Keys)
			ctx := c.Context()
			if timeout > 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, timeout)
				defer cancel()
			}
			var err error
			if encrypt {
				var guest []byte
				if guest, err = loginOnlyConfig(); err == nil {
					err = s.Encrypt(ctx, guest)
				}
			} else {
				err = s.Open(ctx)
			}
			if err == nil {
				_, err = fmt.Fprintln(c.OutOrStdout(), oemDir)
			}
			s.Wait()
			return err
		},
	}
	secrets.Flags().BoolVar(&encrypt, "encrypt", false, "encrypt the files first")
	secrets.Flags().DurationVar(&timeout, "for", 0, "time out after `DURATION` (default: never)")
	answerCmd := &cobra.Command{
		Use: "answer", Args: cobra.NoArgs, Hidden: true,
		Short: "Serve disk unlock requests from peers (run by muster-unlock.service)",
		RunE: func(c *cobra.Command, _ []string) error {
			return diskcrypt.Serve(c.Context(), oemDir, slog.New(slog.NewTextHandler(c.ErrOrStderr(), nil)))
		},
	}
	recover := &cobra.Command{
		Use: "recover", Args: cobra.NoArgs,
		Short: "Restore automatic disk unlock with the recovery key",
		Long: `Restore automatic disk unlock after the mainboard was replaced or the TPM was cleared.
Run this in the recovery system. The recovery key is read from standard input.

Get the key from a master with ` + "`muster node recovery-key`" + `. Never decrypt a key file
taken from the locked machine: an attacker could have replaced it with any other secret
that is encrypted to your SSH key.`,
		Example: "  ssh ada@kiosk-7 sudo muster disk recover    # type the key, then Enter and Ctrl-D",
		RunE: func(c *cobra.Command, _ []string) error {
			m, boot, err := bootedMachine()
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
			recoverFn := diskcrypt.New(m.PersistentDevice, "", oemDir).Recover
			if s := diskcrypt.NewSecrets(oemDir); s.IsLocked() {
				recoverFn = s.Recover
			}
			if err := recoverFn(c.Context(), string(key)); err != nil {
				return cmdutil.OSError(err)
			}
			return cmdutil.Println(c, "automatic disk unlock is restored, and will take effect at the next boot")
		},
	}
	parent.AddCommand(open, secrets, answerCmd, recover)
	return parent
}

// loginOnlyConfig returns only the login settings of this machine's configuration. The recovery system uses them when
// it cannot decrypt the full configuration.
func loginOnlyConfig() ([]byte, error) {
	stages, err := config.LoadStages(stageSources(nil))
	if err != nil {
		return nil, err
	}
	return stages.LoginConfig()
}
