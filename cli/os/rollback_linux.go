package os

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/upgrade"
)

func newRollbackCommand() *cobra.Command {
	var o upgrade.Options
	var reboot bool
	var confirm *cmdutil.Confirmation
	c := &cobra.Command{
		Use: "rollback", Args: cobra.NoArgs,
		Short: "Roll back to the previous OS image",
		Long: `Switch to the image in the passive slot at the next boot. The image in the active slot
is not quarantined, but it does not boot again until it is reinstalled with
` + "`muster os upgrade --force`" + `.

The exit code is 4 if the passive slot is unreadable, never passed its health check, or
is too old for the site.`,
		Example: `  muster os status    # check the passive slot
  muster os rollback --reboot`,
		RunE: func(c *cobra.Command, _ []string) error {
			m, _, err := machine.Booted()
			if err != nil {
				return err
			}
			if !confirm.Confirmed() {
				s, err := m.State(c.Context(), false)
				if err != nil {
					return cmdutil.OSError(cmdutil.WrapInterrupted(err, "nothing was changed"))
				}
				from, to := s.Slots[upgrade.Active], s.Slots[upgrade.Passive]
				fmt.Fprintf(c.ErrOrStderr(), "From the next boot, this machine will run %s instead of %s.\n",
					cmdutil.ImageName(to.Version, to.Digest), cmdutil.ImageName(from.Version, from.Digest))
				if proceed, err := confirm.Ask(c); !proceed {
					return err
				}
			}
			if err := m.Rollback(o); err != nil {
				return cmdutil.OSError(err)
			}
			if _, err := fmt.Fprintln(c.OutOrStdout(), "the next boot will use the passive slot"); err != nil || !reboot {
				return err
			}
			return machine.RequestReboot(c, false)
		},
	}
	c.Flags().BoolVar(&o.Force, "force", false,
		"roll back even if the image never passed its health check, or is too old for the site")
	c.Flags().BoolVar(&reboot, "reboot", false, "request a coordinated reboot afterwards")
	confirm = cmdutil.AddConfirmFlags(c)
	return c
}
