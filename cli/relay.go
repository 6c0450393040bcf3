package cli

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

// relayPort passes nearly every firewall and HTTP proxy.
const relayPort = 443

func newRelayCommand() *cobra.Command {
	return asWitnessServer(&cobra.Command{
		Use: "relay", Args: cobra.NoArgs,
		Short: "Run a relay through which users reach sites behind NAT",
		Long: `Run a relay on a machine with a public address, and print the p2p.relays setting for
the sites' configuration. Masters and laptops both dial out to the relay, so no site
needs an open port. One relay serves thousands of sites. It has no token, stores
nothing about them, and cannot read their traffic. Run two for redundancy.

The relay is also a witness: ` + "`muster witness`" + ` starts the same server on another
port, and the same line works for p2p.witness. To connect the nodes of one site to
each other, see ` + "`muster mesh-relay`" + `.

Keep the state directory: if it is lost, the setting changes and sites no longer
connect. Behind a reverse proxy, set --address to the proxy's name and port.`,
		Example: `  muster relay --address r1.example:443

  # Lock out a stolen key, even at sites that are offline now
  muster relay --address r1.example:443 --deny 12D3KooW…`,
	}, relayPort, printRelay)
}

func printRelay(w io.Writer, out witnessOutput) error {
	_, err := fmt.Fprintf(w, `The relay is running. Add this to the configuration of each site:

p2p:
  relays:
    - %s
%s`, out.Witness, out.describeOthers())
	return err
}
