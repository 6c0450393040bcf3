package cli

import (
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"strings"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/witness"
)

// diskHelper lets the witness help machines on the same network link to unlock their encrypted disks. It requires
// Linux.
var diskHelper func(dir string) (witness.DiskUnlocker, error)

// relayGCPercent saves memory at little cost, because a relay's heap is mostly idle connections.
const relayGCPercent = 25

func newWitnessCommand() *cobra.Command {
	return asWitnessServer(&cobra.Command{
		Use: "witness", Args: cobra.NoArgs,
		Short: "Run a quorum witness for sites with two masters",
		Long: `Run a witness: the tiebreaker that lets a site with two masters survive the loss
of either. It runs on any machine whose TCP port 4849 both masters can reach, and
prints the p2p.witness setting for their configuration. One witness serves
thousands of sites, and learns no names, tokens or cluster data. Anyone who knows
the setting can register more sites with the witness, and use it as a relay (see
` + "`muster relay`" + `), but can do nothing else.

On the masters' LAN, it also helps to unlock their encrypted disks (UDP port
4850), so that either can boot alone. In a container, this needs --network host.

Keep the state directory: if it is lost, the p2p.witness setting changes. Never
restore the directory from a backup or a VM snapshot.`,
		Example: `  # With the Muster package
  systemctl enable --now muster-witness && journalctl -u muster-witness

  # In a container on a NAS at 192.168.1.9, with the binary at /volume1/muster
  docker run -d --name witness --restart always -p 4849:4849 \
    -v /volume1/witness:/witness -v /volume1/muster:/muster:ro \
    alpine /muster witness --state-dir /witness --address 192.168.1.9`,
	}, witness.Port, printWitness)
}

// asWitnessServer makes c run the server that is both witness and relay. The two commands differ only in their default
// port and in the setting that they print.
func asWitnessServer(c *cobra.Command, port int, printSetting func(io.Writer, witnessOutput) error) *cobra.Command {
	opts := witness.Options{OpenUnlocker: diskHelper}
	var denied []string
	f := c.Flags()
	f.StringVar(&opts.Dir, "state-dir", witness.DefaultDir(), "`DIR` that stores the votes and the key")
	f.StringVar(&opts.Listen, "listen", fmt.Sprintf(":%d", port), "TCP `[HOST]:PORT` to listen on")
	f.StringVar(&opts.Address, "address", "",
		"`HOST[:PORT]` to advertise, if behind NAT or in a container (default: a local address)")
	f.StringSliceVar(&denied, "deny", nil, "relay nothing for this user's or node's `KEY` (repeatable)")
	output := cmdutil.AddOutputFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		if err := opts.Validate(); err != nil {
			return cmdutil.UsageError(err)
		}
		var deny []peer.ID
		for _, key := range denied {
			id, ok := identity.Parse(key)
			if !ok {
				return cmdutil.UsageError(fmt.Errorf("invalid --deny %.64q: expected a key as `muster user list` shows it", key))
			}
			deny = append(deny, id)
		}
		log, err := cmdutil.NewLogger("text", "info")
		if err != nil {
			return err
		}
		if os.Getenv("GOGC") == "" {
			debug.SetGCPercent(relayGCPercent)
		}
		server := relay.NewServer(deny, log)
		defer server.Close()
		opts.Log, opts.Relay = log, server
		opts.Ready = func(specs []witness.Spec) error {
			out := witnessOutput{Witness: specs[0].String()}
			for _, other := range specs[1:] {
				out.Others = append(out.Others, other.Address)
			}
			defer cmdutil.NotifySystemd(log, "READY=1")
			return cmdutil.Print(c, *output, out, printSetting)
		}
		return witness.Run(c.Context(), opts)
	}
	return c
}

// witnessOutput is the command's JSON output.
type witnessOutput struct {
	Witness string   `json:"witness"`          // the value for p2p.witness and p2p.relays
	Others  []string `json:"others,omitempty"` // alternative addresses for the part after the @
}

func printWitness(w io.Writer, out witnessOutput) error {
	text := fmt.Sprintf(`The witness is running. Add this to the configuration of both masters:

p2p:
  witness: %s

For an existing site, run:

muster config apply FILE    # with p2p.witness: %[1]s
`, out.Witness)
	_, err := io.WriteString(w, text+out.describeOthers())
	return err
}

func (out witnessOutput) describeOthers() string {
	if len(out.Others) == 0 {
		return ""
	}
	return "\nIf the masters need a different address, replace the part after the @ with one of: " +
		strings.Join(out.Others, ", ") + "\n"
}
