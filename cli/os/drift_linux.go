package os

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
)

func newDriftCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "drift", Args: cobra.NoArgs,
		Short: "List unexpected files that survive a reboot",
		Long: `List the files in /oem and /usr/local that are neither Muster's state nor a cloud-config.
Files that the cloud-config writes there are listed too. /etc is not checked, because every
boot resets it. The exit code is 0 even if there is drift.`,
		Example: `  muster os drift
  muster os drift -o json`,
	}
	output := cmdutil.AddOutputFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		m, _, err := machine.Booted()
		if err != nil {
			return err
		}
		found, err := m.Drift(c.Context())
		if err != nil {
			return cmdutil.OSError(cmdutil.WrapInterrupted(err, "nothing was changed"))
		}
		return cmdutil.Print(c, *output, append([]string{}, found...), func(w io.Writer, found []string) error {
			_, err := fmt.Fprintln(w, cmp.Or(strings.Join(found, "\n"), "no drift in /oem or /usr/local"))
			return err
		})
	}
	return c
}
