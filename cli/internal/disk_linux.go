package internal

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
)

// newDiskCommand returns the commands that unlock an encrypted disk during boot.
func newDiskCommand() *cobra.Command {
	parent := &cobra.Command{Use: "disk", Short: "Unlock this machine's encrypted disk"}
	open := &cobra.Command{
		Use: "open DEVICE NAME", Args: cobra.ExactArgs(2),
		Short: "Unlock an encrypted partition as /dev/mapper/NAME (run by muster-init)",
		Long: `Unlock an encrypted partition. The last line of standard output is the mapped device;
earlier lines are messages for the console.`,
		RunE: func(c *cobra.Command, args []string) error {
			p := diskcrypt.New(args[0], args[1], machine.OEMDir)
			p.Notify = func(text string) { fmt.Fprintln(c.OutOrStdout(), text) }
			rescueWhenStalled(&p.Keys)
			var policy diskcrypt.Policy
			policy.Encrypt, policy.Recipients, policy.Err = config.LoadEncryption(machine.StageSources(nil))
			err := p.Open(c.Context(), policy)
			if errors.Is(err, diskcrypt.ErrNotEncrypted) {
				return cmdutil.RefusedError(err)
			}
			if err == nil {
				_, err = fmt.Fprintln(c.OutOrStdout(), p.MappedDevice())
			}
			return err
		},
	}
	var encrypt bool
	var timeout time.Duration
	secrets := &cobra.Command{
		Use: "secrets", Args: cobra.NoArgs,
		Short: "Unlock the encrypted files in /oem (run by muster-init)",
		Long:  `Unlock the encrypted files in /oem. The output has the format of ` + "`muster internal disk open`" + `.`,
		RunE: func(c *cobra.Command, _ []string) error {
			s := diskcrypt.NewSecrets(machine.OEMDir)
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
				_, err = fmt.Fprintln(c.OutOrStdout(), machine.OEMDir)
			}
			return err
		},
	}
	secrets.Flags().BoolVar(&encrypt, "encrypt", false, "encrypt the files first")
	secrets.Flags().DurationVar(&timeout, "for", 0, "time out after `DURATION` (default: never)")
	parent.AddCommand(open, secrets)
	return parent
}

// loginOnlyConfig returns only the login settings of this machine's configuration. The recovery system uses them when
// it cannot decrypt the full configuration.
func loginOnlyConfig() ([]byte, error) {
	stages, err := config.LoadStages(machine.StageSources(nil))
	if err != nil {
		return nil, err
	}
	return stages.LoginConfig()
}
