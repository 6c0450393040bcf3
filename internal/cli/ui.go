package cli

import (
	"cmp"
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/internal/client/remote"
	"github.com/muster-edge/muster/internal/client/ui"
)

func newUICommand() *cobra.Command {
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "ui", Args: cobra.NoArgs,
		Short: "See and steer the site in the browser",
		Long: `See and steer the site in the browser: what is wrong and what helps, the machines, and the
rollout of an image while it goes on. The page is served on this machine's loopback for as long
as the command runs, and its link lets one browser in.`,
		Example: `  muster ui
  muster --site berlin ui`,
	})
	noBrowser := cmdutil.AddNoBrowserFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		name, node := cmdutil.Target(c)
		if name == "" {
			return ui.Run(c.Context(), func(_ context.Context, id string) (*api.Client, error) {
				if id != "" {
					return nil, errors.New("from this machine there is no way to it: `muster --site NAME ui` reaches all")
				}
				return cmdutil.Client(c), nil
			}, !*noBrowser, c.OutOrStdout())
		}
		clientConfig, err := remote.DefaultConfig()
		if err != nil {
			return err
		}
		pool := clientConfig.ClientPool(name)
		defer pool.Close()
		return ui.Run(c.Context(), func(_ context.Context, id string) (*api.Client, error) {
			return pool.Client(cmp.Or(id, node)), nil
		}, !*noBrowser, c.OutOrStdout())
	}
	return c
}
