package cli

import (
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/witness"
)

// diskHelper lets the witness help machines on the same network link to unlock their encrypted disks. It requires
// Linux.
var diskHelper func(dir string) (witness.DiskUnlocker, error)

// relayGCPercent saves memory at little cost, because a relay's heap is mostly idle connections.
const relayGCPercent = 25

func newRelayCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "relay", Args: cobra.NoArgs,
		Short: "Run a relay for remote access, and a witness for two-master sites",
		Long: `Run a relay and a witness on one port, and print a setting for each. One server
is enough for thousands of sites. It has no token, and learns no names or cluster
data.

The relay (p2p.relays) lets users reach sites behind NAT. Masters and laptops both
dial out to it, and it cannot read their traffic. Run two, with public addresses.
Behind a reverse proxy, set --address to the proxy's name and port.

The witness (p2p.witness) is the tiebreaker that lets a site with two masters
survive the loss of either. On the masters' LAN, it also helps to unlock their
encrypted disks (UDP port 4850; in a container, this needs --network host).

Keep the state directory: if it is lost, both settings change and sites no longer
connect. Restore only witness.json from a backup, and never a VM snapshot.`,
		Example: `  muster relay --address r1.example:443

  # Lock out former users, even at sites that are offline now
  muster relay --address r1.example:443 --deny-file /etc/muster-relay/deny.txt

  # Replace the pass. Drop the old one once muster sites shows no site that uses it
  muster relay --address r1.example:443 --passes 1,2
  muster relay --address r1.example:443 --passes 2`,
	}
	opts := witness.Options{OpenUnlocker: diskHelper}
	f := c.Flags()
	f.StringVar(&opts.Dir, "state-dir", witness.DefaultDir(), "`DIR` that stores the key and the witness's votes")
	f.StringVar(&opts.Listen, "listen", fmt.Sprintf(":%d", witness.Port), "TCP `[HOST]:PORT` to listen on")
	f.StringVar(&opts.Address, "address", "",
		"`HOST[:PORT]` to advertise, if behind NAT or in a container (default: a local address)")
	f.IntSliceVar(&opts.Passes, "passes", nil,
		"`NUMBERS` of the passes to accept; the highest is printed (default: as last time, at first 1)")
	denyFile := f.String("deny-file", "", "relay nothing for the keys in `FILE`, one per line; changes need no restart")
	output := cmdutil.AddOutputFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		if err := opts.Validate(); err != nil {
			return cmdutil.UsageError(err)
		}
		log, err := cmdutil.NewLogger("text", "info")
		if err != nil {
			return err
		}
		if os.Getenv("GOGC") == "" {
			debug.SetGCPercent(relayGCPercent)
		}
		server := relay.NewServer(log)
		defer server.Close()
		if *denyFile != "" {
			if err := server.WatchDenyFile(*denyFile); err != nil {
				return cmdutil.UsageError(err)
			}
		}
		opts.Log, opts.Relay = log, server
		opts.Ready = func(specs []witness.Spec) error {
			out := relayOutput{Relay: specs[0].Relay().String(), Witness: specs[0].String()}
			for _, other := range specs[1:] {
				out.Others = append(out.Others, other.Address)
			}
			defer cmdutil.NotifySystemd(log, "READY=1")
			return cmdutil.Print(c, *output, out, printRelay)
		}
		return witness.Run(c.Context(), opts)
	}
	return c
}

// relayOutput is the command's JSON output.
type relayOutput struct {
	Relay   string   `json:"relay"`            // the value for p2p.relays
	Witness string   `json:"witness"`          // the value for p2p.witness
	Others  []string `json:"others,omitempty"` // alternative addresses for the part after the @
}

func printRelay(w io.Writer, out relayOutput) error {
	text := fmt.Sprintf(`The relay is running. Add what a site needs to its configuration:

p2p:
  # For remote access:
  relays:
    - %s
  # For a site with two masters:
  witness: %s
`, out.Relay, out.Witness)
	if len(out.Others) > 0 {
		text += "\nIf the sites need a different address, replace the part after the @ with one of: " +
			strings.Join(out.Others, ", ") + "\n"
	}
	_, err := io.WriteString(w, text)
	return err
}
