package cli

import (
	_ "embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/p2p/token"
)

//go:embed config_init.yaml
var starterConfig string

func newConfigInitCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "init", Args: cobra.NoArgs,
		Short: "Generate a cloud-config for a new site",
		Long: `Generate a commented cloud-config with a new network token. Add your SSH key to
it, then give the same file to every machine of the site.

The file contains the token, so keep it secret. --out creates it with mode 0600
and never overwrites an existing file.`,
		Example: `  muster config init --out site.yaml
  muster config validate site.yaml`,
	}
	out := c.Flags().String("out", "-", "`FILE` to create, or - for standard output")
	c.RunE = func(c *cobra.Command, _ []string) error {
		t, err := token.Generate(token.Options{})
		if err != nil {
			return err
		}
		text := strings.Replace(starterConfig, "@TOKEN@", t.Encode(), 1)
		if *out == "-" {
			return cmdutil.Printf(c, "%s", text)
		}
		if err := createPrivateFile(*out, text); err != nil {
			return err
		}
		return cmdutil.Printf(c, "Wrote %s. Edit it, then run `muster config validate %[1]s`.\n", *out)
	}
	return c
}

// createPrivateFile creates a file that only its owner can read. It fails if the file exists.
func createPrivateFile(name, text string) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return cmdutil.RefusedError(fmt.Errorf("%s already exists; remove it or choose another name", name))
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
