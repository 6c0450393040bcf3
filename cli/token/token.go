// Package token implements `muster token`, which generates, checks and rotates network tokens.
package token

import (
	"bufio"
	"errors"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fanout"
	"github.com/muster-edge/muster/cli/fleetutil"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

// NewCommand returns `muster token`.
func NewCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "token",
		Short: "Generate, check and rotate network tokens",
	}
	var opts token.Options
	generate := &cobra.Command{
		Use: "generate", Args: cobra.NoArgs,
		Short: "Generate a network token",
		Long: `Generate a network token, the secret that a site's machines share. Set it as
p2p.network_token in the cloud-config. Anyone who has it can enrol a machine.`,
		Example: `  muster token generate
  muster token generate --bootstrap site.example:4847`,
		RunE: func(c *cobra.Command, _ []string) error {
			t, err := token.Generate(opts)
			if err != nil {
				return cmdutil.UsageError(err)
			}
			return cmdutil.Println(c, t.Encode())
		},
	}
	generate.Flags().StringVar(&opts.Name, "name", "", "human-readable name to embed in the token")
	generate.Flags().StringArrayVar(&opts.Bootstrap, "bootstrap", nil,
		"static `ADDRESS` of a node or relay, as HOST:PORT or multiaddr; may be repeated")
	check := &cobra.Command{
		Use: "check",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 0 { // do not echo it: it is a secret
				return errors.New(
					"the token is read from standard input, because other local users can see arguments")
			}
			return nil
		},
		Short:   "Validate a token from standard input",
		Example: "  muster token check < token.txt",
		RunE: func(c *cobra.Command, _ []string) error {
			line, err := bufio.NewReader(io.LimitReader(cmdutil.Interruptible(c.Context(), c.InOrStdin()),
				64<<10)).ReadString('\n')
			if err != nil && !errors.Is(err, io.EOF) {
				return err
			}
			if _, err := token.Parse(strings.TrimSpace(line)); err != nil {
				return cmdutil.UsageError(err)
			}
			return cmdutil.Println(c, "The token is valid.")
		},
	}
	show := cmdutil.AllowRemote(&cobra.Command{
		Use: "show", Args: cobra.NoArgs,
		Short: "Print the site's current token (on a master)",
		RunE:  func(c *cobra.Command, _ []string) error { return printToken(c, api.GetToken) },
	})
	parent.AddCommand(generate, check, newRotateCommand(), show)
	return parent
}

func newRotateCommand() *cobra.Command {
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "rotate", Args: cobra.NoArgs,
		Short: "Replace the site's token (on a master)",
		Long: `Replace the site's token and print the new one. Nothing restarts. New machines and
mesh relays need the new token, so update the images and configurations that contain
the old one.

Existing nodes stay in the site and receive the new token automatically; offline
nodes receive it when they return. They store it on the OEM partition, so they can
rejoin after a reset. A fleet directory records it too.`,
		Example: `  (umask 077 && muster token rotate > new-token.txt)
  muster --sites all token rotate --once ben-left`,
	})
	once := c.Flags().String("once", "", "do nothing if the last named rotation had this `NAME`, and do not print the token")
	confirm := cmdutil.AddConfirmFlags(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		const effect = "The site's token will be replaced. New machines and mesh relays will no longer be able to use the old one."
		if proceed, err := cmdutil.ConfirmAction(c, confirm, effect); !proceed {
			return err
		}
		if !c.Flags().Changed("once") {
			if err := printToken(c, api.RotateToken); err != nil {
				return err
			}
			return fleetutil.RecordTargetToken(c)
		}
		if !roles.IsLabel(*once) {
			return cmdutil.UsageError(errors.New("--once needs a name of lower-case letters, digits and inner hyphens"))
		}
		switch rotated, err := cmdutil.Call(c, api.RotateTokenOnce, *once); {
		case err != nil:
			return err
		case !rotated:
			return cmdutil.Println(c, "The token was already rotated.")
		}
		if site, _ := cmdutil.Target(c); site != "" {
			err := cmdutil.Printf(c, "The token was rotated. `muster --site %s token show` prints it.\n", site)
			return errors.Join(err, fleetutil.RecordTargetToken(c))
		}
		return cmdutil.Println(c, "The token was rotated. `muster token show` prints it.")
	}
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		if cmdutil.HasSites(c) && !c.Flags().Changed("once") {
			return cmdutil.UsageError(errors.New("--sites requires --once NAME, so that a repeat rotates no token twice"))
		}
		return nil
	}
	return fanout.Change(c, fanout.DirectoryChange{
		Record: func(f *fanout.Run) error {
			return fleetutil.RecordTokens(c, fanout.SitesOf(f.With(fanout.OutcomeDone)))
		},
	})
}

// printToken prints the token that an endpoint returns.
func printToken(c *cobra.Command, e api.Endpoint[api.Empty, string]) error {
	line, err := cmdutil.Call(c, e, nil)
	if err != nil {
		return err
	}
	return cmdutil.Println(c, line)
}
