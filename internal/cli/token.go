package cli

import (
	"bufio"
	"errors"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/p2p/token"
)

func newTokenCommand() *cobra.Command {
	parent := &cobra.Command{Use: "token", Short: "Make, check and replace network tokens"}
	var opts token.Options
	generate := &cobra.Command{
		Use: "generate", Args: cobra.NoArgs,
		Short: "Print a new network token",
		Long: `Print a new network token: the one secret that the machines of a site share. Put
it into the cloud-config as p2p.network_token. Whoever has it can enrol a machine.`,
		Example: "  muster token generate\n  muster token generate --bootstrap site.example:4847",
		RunE: func(c *cobra.Command, _ []string) error {
			t, err := token.Generate(opts)
			if err != nil {
				return cmdutil.UsageError(err)
			}
			return cmdutil.Println(c, t.Encode())
		},
	}
	generate.Flags().StringVar(&opts.Name, "name", "", "a name for people, part of the token")
	generate.Flags().StringArrayVar(&opts.Bootstrap, "bootstrap", nil,
		"a node that is always there, as HOST:PORT or multiaddr; may be repeated")
	check := &cobra.Command{
		Use: "check",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 0 { // do not echo it: it is a secret
				return errors.New(
					"the token is read from standard input; an argument can be read by everybody on this machine")
			}
			return nil
		},
		Short:   "Read a token from standard input and say whether it is whole",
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
			return cmdutil.Println(c, "the token is whole")
		},
	}
	parent.AddCommand(
		generate, check,
		tokenQueryCommand(api.RotateToken, &cobra.Command{
			Use: "rotate", Args: cobra.NoArgs,
			Short: "Replace the site's token, without a restart anywhere (on a master)",
			Long: `Replace the site's token and print the new one (` + "`muster token show`" + ` prints it again).
From now on newcomers need it, and so does a relay; the old one lets nobody in, and
who brings it is told so: images and configurations that hold it have to be made anew.
Members stay: they are known by their keys. Each gets the new token by itself,
one that is off when it returns, and keeps it on its OEM partition, so that it can
still rejoin after a reset.`,
			Example: "  (umask 077 && muster token rotate > new-token.txt)",
		}),
		tokenQueryCommand(api.GetToken, &cobra.Command{
			Use: "show", Args: cobra.NoArgs,
			Short: "Print the token that newcomers need now (on a master)",
		}),
	)
	return parent
}

func tokenQueryCommand(e api.Endpoint[api.Empty, string], c *cobra.Command) *cobra.Command {
	c.RunE = func(c *cobra.Command, _ []string) error {
		line, err := cmdutil.Call(c, e, nil)
		if err != nil {
			return err
		}
		return cmdutil.Println(c, line)
	}
	return cmdutil.AllowRemote(c)
}
