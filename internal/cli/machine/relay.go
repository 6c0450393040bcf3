package machine

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/internal/cli/cmdutil"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/node/memory"
)

func newRelayCommand() *cobra.Command {
	var opts node.RelayOptions
	var flags serviceFlags
	c := &cobra.Command{
		Use: "relay", Args: cobra.NoArgs,
		Short: "Be a meeting place for nodes behind NAT, and nothing else",
		Long: `Be a meeting place for the nodes of one token that cannot reach each other: a
machine that all of them can reach, with no role in any site. It takes the token
and network_id from the same cloud-config as a node. Nodes find it through an
address in their token ("muster token generate --bootstrap ADDRESS") or through
p2p.bootstrap. What it relays is encrypted from end to end.

A relay keeps no third vote: for sites with two masters run "muster witness" beside it.`,
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, _, log, err := flags.load(c.Context())
			if err != nil {
				return err
			}
			if cfg.P2P.NetworkToken == "" {
				return cmdutil.UsageError(errors.New("the configuration has no p2p.network_token, so there is nobody to relay for"))
			}
			opts.Config, opts.Log = cfg, log
			opts.Ready = func(string) { cmdutil.NotifySystemd(log, "READY=1") }
			memory.SetLimit()
			return node.RunRelay(c.Context(), opts)
		},
	}
	flags.add(c, &opts.StateDir, node.DefaultRelayDir, "where the relay's identity is kept")
	c.Flags().IntVar(&opts.Port, "port", node.DefaultPort, "UDP and TCP port")
	return c
}
