package cmdutil

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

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

// CreatePrivateFile creates a file that only its owner can read. It fails if the file exists.
func CreatePrivateFile(name, text string) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return RefusedError(fmt.Errorf("%s already exists; remove it or choose another name", name))
	}
	if err != nil {
		return err
	}
	_, err = io.WriteString(f, text)
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, os.Remove(name))
	}
	return nil
}

// Warnf writes a warning to the command's standard error.
func Warnf(c *cobra.Command, format string, args ...any) {
	fmt.Fprintf(c.ErrOrStderr(), "Warning: "+format+"\n", args...)
}
