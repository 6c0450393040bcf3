// Package relay implements `muster relay`, which runs, installs and manages relays and witnesses.
package relay

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/witness"
)

const (
	// relayGCPercent saves memory at little cost, because a relay's heap is mostly idle connections.
	relayGCPercent = 25

	relayUnit             = "muster-relay.service"
	relayInstallationFile = "/etc/muster-relay.json"
	relayInstallExample   = "  muster relay export r1 | ssh root@r1.example muster relay install"
)

// NewCommand returns `muster relay`.
func NewCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "relay", Args: cobra.NoArgs,
		Short: "Run a relay for remote access, and a witness for two-master sites",
		Long: `Run a relay and a witness on one port. One server is enough for a thousand sites.
It serves the public keys in its roster, and learns no token, name or cluster data.

The relay (p2p.relays) lets users reach sites behind NAT. Masters and laptops both
dial out to it, and it cannot read their traffic. Run two, with public addresses.

The witness (p2p.witness) is the tiebreaker that lets a site with two masters
survive the loss of either.

The server needs no backup: if it is lost, install the relay again. Never copy its
state directory, or restore a snapshot of it.`,
		Example: "  muster relay add r1 r1.example\n" + relayInstallExample,
	}
	f := c.Flags()
	file := f.String("installation", relayInstallationFile, "`FILE` from muster relay export, or - for standard input")
	dir := f.String("state-dir", defaultRelayDir(), "`DIR` that stores the roster and the witness's votes")
	listen := f.String("listen", fmt.Sprintf(":%d", witness.Port), "TCP `[HOST]:PORT` to listen on")
	output := cmdutil.AddOutputFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		if *dir == "" {
			return cmdutil.UsageError(errors.New("--state-dir is required"))
		}
		if _, _, err := net.SplitHostPort(*listen); err != nil {
			return cmdutil.UsageError(fmt.Errorf("invalid --listen %s: expected [HOST]:PORT, such as :%d", *listen, witness.Port))
		}
		installation, err := readInstallation(c, *file)
		if err != nil {
			return err
		}
		log, err := cmdutil.NewLogger("text", "info")
		if err != nil {
			return err
		}
		if os.Getenv("GOGC") == "" {
			debug.SetGCPercent(relayGCPercent)
		}
		return runRelay(c, relay.Options{Installation: installation, Dir: *dir, Log: log}, *listen, *output)
	}
	c.AddCommand(
		newAddCommand(), newExportCommand(), newInstallCommand(), newAllowCommand(),
		newSyncCommand(),
	)
	return c
}

func runRelay(c *cobra.Command, opts relay.Options, listen string, output cmdutil.Format) (err error) {
	server, err := relay.Open(opts)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()
	listener, err := server.Listen(c.Context(), listen)
	if err != nil {
		return fmt.Errorf("listen: %w; use --listen to choose another port", err)
	}
	defer listener.Close()              // in case Serve is not reached
	spec, _ := opts.Installation.Spec() // Open has checked it
	if err := printRelay(c, output, spec); err != nil {
		return err
	}
	cmdutil.NotifySystemd(opts.Log, "READY=1")
	return server.Serve(c.Context(), listener)
}

// defaultRelayDir returns a system path for root, or else one in the user's configuration directory, if there is one.
func defaultRelayDir() string {
	if os.Geteuid() == 0 {
		return "/var/lib/muster-relay"
	}
	home, err := os.UserConfigDir()
	if err != nil {
		return ""
	}
	return filepath.Join(home, "muster", "relay")
}

func readInstallation(c *cobra.Command, file string) (relay.Installation, error) {
	text, err := cmdutil.ReadInput(c, file, relay.MaxInstallationSize)
	if err != nil {
		return relay.Installation{}, cmdutil.UsageError(fmt.Errorf("%w. See `muster relay export --help`", err))
	}
	installation, err := relay.ParseInstallation(text)
	if err != nil {
		return installation, cmdutil.UsageError(err)
	}
	return installation, nil
}

func newInstallCommand() *cobra.Command {
	return &cobra.Command{
		Use: "install", Args: cobra.NoArgs,
		Short: "Install or reinstall a relay from standard input (as root on its server)",
		Long: `Write the output of ` + "`muster relay export`" + ` to ` + relayInstallationFile + `, and start
` + relayUnit + `, which is in Muster's package.

If the server is lost, run this on a new one, and give that the same DNS name or IP
address. The sites keep running meanwhile, and reconnect by themselves.

This replaces the roster, so only the directory's denials remain. It also starts a
new incarnation of the witness, which votes for a site once both masters have
reached it, so avoid this while one of them is down.`,
		Example: relayInstallExample,
		RunE: func(c *cobra.Command, _ []string) error {
			installation, err := readInstallation(c, "-")
			if err != nil {
				return err
			}
			if err := systemctl(c, "enable"); err != nil {
				return fmt.Errorf("%w. This needs root, and Muster's package", err)
			}
			if err := durable.WriteJSON(relayInstallationFile, installation); err != nil {
				return err
			}
			if err := systemctl(c, "restart"); err != nil {
				return err
			}
			return cmdutil.Printf(c, "The relay is running for %s. Sites in its roster: %d.\n",
				installation.Address, len(installation.Roster.Sites))
		},
	}
}

func systemctl(c *cobra.Command, verb string) error {
	if out, err := exec.CommandContext(c.Context(), "systemctl", verb, relayUnit).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w: %s", verb, relayUnit, err, strings.TrimRight(string(out), ".\n"))
	}
	return nil
}

// relayOutput is the JSON output of `muster relay` and `muster relay add`.
type relayOutput struct {
	Relay   string `json:"relay"`   // the value for p2p.relays
	Witness string `json:"witness"` // the value for p2p.witness
}

func printRelay(c *cobra.Command, output cmdutil.Format, spec witness.Spec) error {
	out := relayOutput{Relay: spec.Relay().String(), Witness: spec.String()}
	return cmdutil.Print(c, output, out, func(w io.Writer, out relayOutput) error {
		_, err := fmt.Fprintf(w, "# For remote access:\np2p.relays: [%s]\n# For a site with two masters:\np2p.witness: %s\n",
			out.Relay, out.Witness)
		return err
	})
}
