package machine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
)

const oemDir = "/oem"

// newDiskCommand returns the commands that unlock an encrypted disk, for muster-init and for recovery.
func newDiskCommand() *cobra.Command {
	parent := &cobra.Command{Use: "disk", Hidden: true, Short: "Open the encrypted disk of this machine"}
	var encrypt bool
	open := &cobra.Command{
		Use: "open DEVICE NAME", Args: cobra.ExactArgs(2), Hidden: true,
		Short: "Open an encrypted partition as /dev/mapper/NAME (muster-init does this)",
		Long: `Open an encrypted partition. The last line on standard output is then the device of what is
on it; those before it are for who stands at the machine. The command goes on until it is
ended where neighbours may need this machine to open their own disks.

With --encrypt, a partition that was never used is encrypted first.`,
		RunE: func(c *cobra.Command, args []string) error {
			p := diskcrypt.New(args[0], args[1], oemDir)
			p.Notify = func(text string) { fmt.Fprintln(c.OutOrStdout(), text) }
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
	open.Flags().BoolVar(&encrypt, "encrypt", false, "encrypt a partition that was never used")
	var timeout time.Duration
	secrets := &cobra.Command{
		Use: "secrets", Args: cobra.NoArgs, Hidden: true,
		Short: "Open what is encrypted in /oem (muster-init does this)",
		Long:  "Open what is encrypted in /oem. The command talks as `muster disk open` does.",
		RunE: func(c *cobra.Command, _ []string) error {
			s := diskcrypt.NewSecrets(oemDir)
			s.Notify = func(text string) { fmt.Fprintln(c.OutOrStdout(), text) }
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
	secrets.Flags().BoolVar(&encrypt, "encrypt", false, "encrypt it first")
	secrets.Flags().DurationVar(&timeout, "for", 0, "give up after `TIME` (default: never)")
	answerCmd := &cobra.Command{
		Use: "answer", Args: cobra.NoArgs, Hidden: true,
		Short: "Help neighbours to open their disks (muster-unlock.service)",
		RunE: func(c *cobra.Command, _ []string) error {
			return diskcrypt.Serve(c.Context(), oemDir, slog.New(slog.NewTextHandler(c.ErrOrStderr(), nil)))
		},
	}
	recover := &cobra.Command{
		Use: "recover", Args: cobra.NoArgs,
		Short: "Have this machine open its disk by itself again",
		Long: `Have this machine open its disk by itself again, after its mainboard was changed or its TPM
was cleared. The command reads the recovery key, and runs in the recovery system.

Get the key from a master, with "muster node recovery-key". Never decrypt a file that this
machine supplies: it could be any file that is encrypted to your SSH key.`,
		Example: "  ssh ada@kiosk-7 sudo muster disk recover    # type the key, then Enter and Ctrl-D",
		RunE: func(c *cobra.Command, _ []string) error {
			m, boot, err := bootedMachine()
			if err != nil {
				return err
			}
			if boot.Slot != upgrade.Recovery {
				return cmdutil.RefusedError(errors.New("this machine has opened its disk; in the recovery " +
					"system the command opens one that stays locked"))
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
			return cmdutil.Println(c, "this machine opens its disk by itself again, from the next start on")
		},
	}
	parent.AddCommand(open, secrets, answerCmd, recover)
	return parent
}

// loginOnlyConfig returns the configuration for a recovery system that cannot decrypt this machine's own.
func loginOnlyConfig() ([]byte, error) {
	stages, err := config.LoadStages(stageSources(nil))
	if err != nil {
		return nil, err
	}
	return stages.LoginConfig()
}
