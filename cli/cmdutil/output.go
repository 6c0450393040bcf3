package cmdutil

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
)

// Printf writes formatted text to the command's standard output.
func Printf(c *cobra.Command, format string, args ...any) error {
	_, err := fmt.Fprintf(c.OutOrStdout(), format, args...)
	return err
}

// Println writes a line to the command's standard output.
func Println(c *cobra.Command, line any) error { return Printf(c, "%v\n", line) }

// DescribeReboot describes the state of a reboot request.
func DescribeReboot(s api.RebootState, cancel bool) string {
	switch {
	case cancel:
		return "The reboot is cancelled."
	case !s.Requested:
		return s.Conditions.Paragraph() + " Rebooting now."
	case len(s.Conditions) > 0:
		return "The reboot is queued. " + s.Conditions.Paragraph()
	}
	return "The reboot is queued, and the node is next in line."
}

// AddNoBrowserFlag adds the flag --no-browser.
func AddNoBrowserFlag(c *cobra.Command) *bool {
	return c.Flags().Bool("no-browser", false, "print the link without opening a browser")
}
