package cmdutil

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
)

// AddOutputFlag adds -o. The result is set to true if JSON is requested.
func AddOutputFlag(c *cobra.Command) *bool {
	var asJSON jsonOutput
	c.Flags().VarP(&asJSON, "output", "o", "text or json")
	CompleteChoices(c, "output", "text", "json")
	return (*bool)(&asJSON)
}

// jsonOutput is the value of -o.
type jsonOutput bool

func (j *jsonOutput) Set(format string) error {
	if format != "text" && format != "json" {
		return errors.New("use text or json")
	}
	*j = format == "json"
	return nil
}

func (j *jsonOutput) String() string {
	if *j {
		return "json"
	}
	return "text"
}

func (*jsonOutput) Type() string { return "format" }

// Print writes v to the command's standard output, as JSON or using text.
func Print[T any](c *cobra.Command, asJSON bool, v T, text func(io.Writer, T) error) error {
	if asJSON {
		return api.WriteJSON(c.OutOrStdout(), v)
	}
	return text(c.OutOrStdout(), v)
}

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
	return "The reboot is queued, and the node is next."
}

// AddNoBrowserFlag adds the flag --no-browser.
func AddNoBrowserFlag(c *cobra.Command) *bool {
	return c.Flags().Bool("no-browser", false, "only print the link")
}
