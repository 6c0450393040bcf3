package machine

import (
	"cmp"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/upgrade"
)

func newDriftCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "drift", Args: cobra.NoArgs,
		Short: "List files that differ from the OS image",
		Long: `List the files in /etc that differ from the running image, and unexpected files in /oem
and /usr/local. Files that the cloud-config writes to /etc are listed too; other changes
to /etc are lost at reboot. The exit code is 0 even if there is drift.`,
		Example: `  muster os drift
  muster os drift -o json | jq -r '.[].path'`,
	}
	output := cmdutil.AddOutputFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		m, _, err := bootedMachine()
		if err != nil {
			return err
		}
		found, err := m.Drift(c.Context())
		if err != nil {
			return cmdutil.OSError(cmdutil.WrapInterrupted(err, "nothing was changed"))
		}
		return cmdutil.Print(c, *output, append([]upgrade.Drift{}, found...), func(w io.Writer, found []upgrade.Drift) error {
			text := ""
			for _, d := range found {
				text += fmt.Sprintf("%-8s %s\n", d.Change, d.Path)
			}
			_, err := io.WriteString(w, cmp.Or(text,
				"no drift in /etc, /oem or /usr/local\n"))
			return err
		})
	}
	return c
}
