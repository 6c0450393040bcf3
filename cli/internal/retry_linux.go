package internal

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/node/server/shell"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
)

// newRetryCommand returns the command that muster-recovery.timer runs.
func newRetryCommand() *cobra.Command {
	return &cobra.Command{
		Use: "retry", Args: cobra.NoArgs,
		Short: "Reboot a machine that booted into a degraded state (run by muster-recovery.timer)",
		Long: `Reboot a machine that fell back to the recovery system or could not mount its data
partition, so that it retries its A/B slots or checks the partition again. The reboot is
skipped while a user is logged in or an upgrade or reset is in progress, and for six
hours while the disk stays locked.`,
		RunE: func(c *cobra.Command, _ []string) error {
			if user := loggedInUser("/run/systemd/sessions"); user != "" {
				fmt.Fprintf(c.OutOrStdout(), "not rebooting: %s is logged in\n", user)
				return nil
			}
			if shell.InUse(cmdutil.RunDir(c)) {
				return cmdutil.Printf(c, "not rebooting: an admin is logged in\n")
			}
			if machine.IsDataMissing(cmdutil.RunDir(c)) {
				onTrial, _ := machine.Local().IsOnTrial() // the image may be the cause, and each reboot uses up an attempt
				if up, err := host.Uptime(); err != nil || (up < dataRetryInterval && !onTrial) {
					return err
				}
				fmt.Fprintln(c.OutOrStdout(), "the data partition is not mounted; rebooting to check it again")
				return machine.Reboot(c.Context())
			}
			m, boot, err := machine.Booted()
			if err != nil {
				return err
			}
			if _, isLocked := diskcrypt.LockedReason(machine.OEMDir); isLocked && boot.Slot == upgrade.Recovery {
				return retryLocked(c)
			}
			err = m.RetrySlots(c.Context(), upgrade.Options{})
			if errors.Is(err, upgrade.ErrRefused) || errors.Is(err, upgrade.ErrBusy) || c.Context().Err() != nil {
				return cmdutil.OSError(err)
			}
			if err != nil {
				fmt.Fprintln(c.ErrOrStderr(), err) // the slots may still boot
			}
			fmt.Fprintln(c.OutOrStdout(),
				"the machine fell back to the recovery system; rebooting to try the slots again")
			return machine.Reboot(c.Context())
		},
	}
}

// dataRetryInterval is the interval between reboots of a machine whose data cannot be mounted.
const dataRetryInterval = time.Hour

// loggedInUser returns the name of a logged-in user from logind's session files (systemd, man:sd-login). It returns ""
// if there is none or logind is not running.
func loggedInUser(dir string) string {
	sessions, _ := filepath.Glob(filepath.Join(dir, "*")) // the pattern is a constant
	for _, session := range sessions {
		if info, err := os.Stat(session); err != nil || !info.Mode().IsRegular() { // N.ref is a pipe
			continue
		}
		data, err := os.ReadFile(session)
		if err != nil {
			continue // logged out meanwhile
		}
		fields := map[string]string{}
		for line := range strings.Lines(string(data)) {
			key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
			fields[key] = value
		}
		// Match the logind session classes user, user-early (root) and user-light, but not manager, greeter or
		// background.
		if strings.HasPrefix(fields["CLASS"], "user") && fields["STATE"] != "closing" {
			return cmp.Or(fields["USER"], "a user")
		}
	}
	return ""
}
