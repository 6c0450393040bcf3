package relay

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/node/memory"
)

// LinuxCommands returns the subcommands that need Linux.
func LinuxCommands() []*cobra.Command {
	return []*cobra.Command{newMeshCommand()}
}

func newMeshCommand() *cobra.Command {
	var opts node.MeshRelayOptions
	var flags cmdutil.ServiceFlags
	c := &cobra.Command{
		Use: "mesh", Args: cobra.NoArgs,
		Short: "Run a relay between the nodes of one site",
		Long: `Run a relay for nodes that cannot reach each other directly, on a host that all of them
can reach. The relay reads the token and network_id from the same cloud-config as a
node, but does not join the site. Relayed traffic is encrypted end to end.

Nodes find the relay through p2p.bootstrap or an address in their token
(` + "`muster token generate --bootstrap ADDRESS`" + `). A mesh relay is not a tiebreaker for two
masters, and does not serve laptops; see ` + "`muster relay`" + `.`,
		Example: "  muster relay mesh --config site.yaml",
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, _, log, err := flags.Load(c.Context())
			if err != nil {
				return err
			}
			if cfg.P2P.NetworkToken == "" {
				return cmdutil.UsageError(errors.New("the configuration has no p2p.network_token, which a relay " +
					"requires"))
			}
			opts.Config, opts.Log = cfg, log
			opts.Ready = func(string) { cmdutil.NotifySystemd(log, "READY=1") }
			memory.SetLimit()
			return node.RunMeshRelay(c.Context(), opts)
		},
	}
	flags.Add(c, &opts.StateDir, node.DefaultMeshRelayDir, "directory for the relay's identity")
	c.Flags().IntVar(&opts.Port, "port", node.DefaultPort, "UDP and TCP port to listen on")
	return c
}
