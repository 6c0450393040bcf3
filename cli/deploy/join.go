package deploy

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unsafe"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy/hostos"
	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/k3s/release"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/p2p/pairing"
	"github.com/muster-edge/muster/upgrade"
)

func newJoinCommand() *cobra.Command {
	var configName, k3s string
	c := &cobra.Command{
		Use: "join [TOKEN | - | --config FILE]", Args: cobra.MaximumNArgs(1),
		Short: "Join this machine to a site, keeping its operating system",
		Long: `Join this machine to the token's site, or bootstrap that site with other machines. The
machine keeps its operating system, hostname and users. If a preflight check fails,
nothing is changed.

Get TOKEN from ` + "`muster token generate`" + `, or from ` + "`muster token show`" + ` on a master. Use "-"
to read it from standard input, which keeps it out of shell history and sudo logs. With
neither a token nor --config, the machine displays a pairing code for ` + "`muster deploy pair`" + `.

K3s is downloaded and verified unless /usr/local/bin/k3s or /usr/bin/k3s exists. On an
existing node, --k3s upgrades K3s; upgrade the masters first. Helm, which applies
bundles, is downloaded along with K3s unless Helm 4 is installed.

To undo the join, run ` + "`muster node leave`" + ` and remove the package.`,
		Example: `  muster deploy join - < token.txt
  muster deploy join --config site.yaml --k3s /media/k3s    # air-gapped
  muster deploy join --k3s v1.37.2+k3s1                     # upgrade K3s on a node`,
		RunE: func(c *cobra.Command, args []string) error {
			given, err := siteConfigFromArgs(c, args, configName)
			if err != nil {
				return err
			}
			return join(c, given, k3s)
		},
	}
	c.Flags().StringVar(&configName, "config", "", "cloud-config of the site (\"-\" reads standard input)")
	c.Flags().StringVar(&k3s, "k3s", release.DefaultVersion, "K3s release to download, or path of a K3s binary")
	return c
}

// siteConfigFromArgs returns the cloud-config given by a token or --config, or nil if there is neither.
func siteConfigFromArgs(c *cobra.Command, args []string, configName string) ([]byte, error) {
	switch {
	case len(args) > 0 && configName != "":
		return nil, cmdutil.UsageError(errors.New("specify either a token or --config, not both"))
	case configName != "":
		_, text, err := cmdutil.ReadConfig(c, configName)
		return text, err
	case len(args) == 0:
		return nil, nil
	}
	token := strings.Clone(args[0])
	redactArg(args[0])
	if token == "-" {
		text, err := cmdutil.ReadInput(c, "-", config.MaxSize)
		if err != nil {
			return nil, err
		}
		token = string(text)
	}
	token = strings.TrimSpace(token)
	if err := cmdutil.CheckToken(token); err != nil {
		return nil, cmdutil.UsageError(err)
	}
	return []byte("#cloud-config\np2p:\n  network_token: " + token + "\n"), nil
}

// originalArgs points to the process's original argument memory, which the kernel exposes in /proc.
var originalArgs = slices.Clone(os.Args)

// redactArg erases an argument from the process list, which every local user can read.
func redactArg(secret string) {
	for _, arg := range originalArgs {
		if len(secret) > 0 && unsafe.StringData(arg) == unsafe.StringData(secret) {
			clear(unsafe.Slice(unsafe.StringData(secret), len(secret)))
		}
	}
}

func join(c *cobra.Command, given []byte, k3s string) (err error) {
	var cfg *config.Config // nil until pairing delivers it
	if given != nil {
		if cfg, err = parseSiteConfig(c, given); err != nil {
			return err
		}
	}
	if os.Geteuid() != 0 {
		return cmdutil.OSError(fmt.Errorf("join site: %w", fs.ErrPermission))
	}
	if _, err := machine.Local().Booted(); !errors.Is(err, upgrade.ErrNotBooted) {
		return refusedError("this machine runs a Muster OS image; add the token to the cloud-config in /oem and " +
			"reboot instead")
	}
	host := hostos.Local()
	if done, err := checkAlreadyJoined(c, host, cfg); done && err == nil && c.Flags().Changed("k3s") {
		return upgradeK3s(c, host, k3s)
	} else if done || err != nil {
		return err
	}
	if blockers := host.Preflight(); len(blockers) > 0 {
		return refusedError("preflight checks failed; nothing was changed:\n" + strings.Join(blockers, "\n"))
	}
	pairCtx, stopPairing := context.WithCancel(c.Context())
	defer stopPairing()
	if cfg == nil {
		r, err := pairing.Wait(pairCtx, pairing.Options{
			Show: func(s pairing.Screen) { fmt.Fprintf(c.OutOrStdout(), "\n%s", s) },
			Validate: func(r pairing.Request) error {
				_, err := parseSiteConfig(c, r.Config)
				return err
			},
		})
		if err == nil {
			given = r.Config
			cfg, err = parseSiteConfig(c, given)
		}
		if err != nil {
			return cmdutil.WrapInterrupted(err, "nothing was changed")
		}
	}
	cmdutil.WarnForMethod(c, cfg, config.ByPackage)
	if c.Flags().Changed("k3s") && !cfg.K3s.Enabled {
		cmdutil.Warnf(c, "--k3s has no effect, because K3s is off; set k3s.enabled: true")
	}
	hostCfg, port := hostos.Config{Site: given}, cfg.P2P.VPN.Port
	if cfg.K3s.Enabled {
		if hostCfg.K3s, _, err = findK3s(c, host, cfg, k3s); err != nil {
			return cmdutil.WrapInterrupted(err, "nothing was changed")
		}
	}
	if hostCfg.K3s.URL != "" { // the machine has Internet access
		if err := downloadHelm(c, cfg); c.Context().Err() != nil {
			return cmdutil.WrapInterrupted(c.Context().Err(), "nothing was changed")
		} else if err != nil {
			fmt.Fprintf(c.ErrOrStderr(), "warning: %v. Only bundles need Helm, and the node retries then.\n", err)
		}
	}
	if free := hostos.FreePort(port); free != port && cfg.Origin("p2p.vpn.port").IsDefault() {
		hostCfg.Port, port = free, free
	}
	stopPairing() // the agent needs the port that pairing listens on
	if err := configureHost(c, host, hostCfg); err != nil {
		return err
	}
	return printJoined(c, cfg, host, port)
}

func configureHost(c *cobra.Command, host hostos.Host, hostCfg hostos.Config) error {
	return cmdutil.WrapInterrupted(host.Configure(c.Context(), hostCfg, func(ctx context.Context) error {
		_, err := api.Call(ctx, cmdutil.Client(c), api.GetStatus, nil)
		return err
	}), "the changes to this machine were reverted")
}

// upgradeK3s switches a node to another K3s binary. The agent then restarts K3s, one master at a time.
func upgradeK3s(c *cobra.Command, host hostos.Host, wanted string) error {
	site, err := os.ReadFile(hostos.SiteFile)
	if err != nil {
		return err
	}
	cfg, _, err := config.Load(c.Context(), config.Sources{Files: hostos.SiteFiles(), CheckToken: cmdutil.CheckToken})
	if err != nil {
		return cmdutil.WrapInvalid(err)
	}
	nodes, err := cmdutil.Call(c, api.GetNodes, nil)
	if err != nil {
		return err
	}
	hostCfg, err := host.MachineConfig()
	if err != nil {
		return err
	}
	hostCfg.Site = site
	var version string
	if hostCfg.K3s, version, err = findK3s(c, host, cfg, wanted); err != nil {
		return cmdutil.WrapInterrupted(err, "nothing was changed")
	}
	var self hostos.NodeVersion
	var masters []hostos.NodeVersion
	for _, n := range nodes {
		one := hostos.NodeVersion{Name: n.Hostname, K3s: n.K3sVersion, Master: n.Role.IsMaster()}
		if n.Path == api.PathSelf {
			self = one
		} else if one.Master {
			masters = append(masters, one)
		}
	}
	if reason := self.CheckK3sUpgrade(version, masters); reason != "" {
		return refusedError("nothing was changed: " + reason)
	}
	if err := configureHost(c, host, hostCfg); err != nil {
		return err
	}
	if version == self.K3s {
		return cmdutil.Printf(c, "this node already runs K3s %s\n", version)
	}
	return cmdutil.Printf(c, "K3s will restart with version %s, one master at a time; run `muster nodes` to "+
		"check\n", version)
}

// parseSiteConfig parses a cloud-config and checks that it configures a node.
func parseSiteConfig(c *cobra.Command, text []byte) (*config.Config, error) {
	cfg, err := cmdutil.ParseConfig(c, "configuration", text)
	if err == nil && cfg.P2P.NetworkToken == "" && !cfg.IsStandalone() {
		err = cmdutil.UsageError(errors.New("the configuration has no p2p.network_token; set it to join a site, " +
			"or set k3s.enabled: true for a standalone cluster"))
	}
	return cfg, err
}

func refusedError(reason string) error { return cmdutil.RefusedError(errors.New(reason)) }

// checkAlreadyJoined reports done if the machine is already a member of the wanted site, and returns an error if it
// belongs to another. If the machine has left its site, it removes the leftover state.
func checkAlreadyJoined(c *cobra.Command, host hostos.Host, wanted *config.Config) (done bool, err error) {
	if _, err := os.Stat(filepath.Join(node.DefaultStateDir, "ledger", "ledger.json")); !host.IsJoined() || err != nil {
		return false, nil // a node that has not joined yet may try another token
	}
	if machine.HasLeft(c) {
		fmt.Fprintln(c.ErrOrStderr(), "this machine has left its previous site; removing the old state")
		if err := machine.ResetSiteState(c); err != nil {
			return false, err
		}
		return false, host.Unconfigure(c.Context()) // never return to the old site, even if this join fails
	}
	same := wanted == nil
	if !same {
		hostCfg, _, err := config.Load(c.Context(), config.Sources{Files: hostos.SiteFiles(), CheckToken: cmdutil.CheckToken})
		if err != nil {
			return false, cmdutil.WrapInvalid(err)
		}
		before := hostCfg.P2P.NetworkToken.Reveal()
		// The site may have rotated its token, so compare with the current one. An unreadable token counts as a
		// mismatch.
		present, _ := node.CurrentToken(node.Options{StateDir: node.DefaultStateDir}, before)
		same = slices.Contains([]string{before, present}, wanted.P2P.NetworkToken.Reveal())
	}
	if !same {
		return false, refusedError("this machine belongs to another site; run `muster node leave` first. To keep " +
			"a standalone cluster instead, set p2p.network_token in " + hostos.SiteFile + " and run `systemctl restart " +
			"muster`")
	}
	if c.Flags().Changed("config") {
		cmdutil.Warnf(c, "--config has no effect on a node; to change the site's configuration, run `muster config apply FILE`")
	}
	_, err = fmt.Fprintln(c.OutOrStdout(), "this machine has already joined the site; run `muster status` for "+
		"details")
	return true, err
}

// findK3s returns the K3s version and, unless the configuration specifies one, the source from which the agent gets
// K3s. It downloads a missing binary now, while the user can see the progress.
func findK3s(
	c *cobra.Command, host hostos.Host, cfg *config.Config, wanted string,
) (hostCfg release.Source, version string, err error) {
	given := c.Flags().Changed("k3s")
	configured := release.Source{Path: cfg.K3s.Binary, URL: cfg.K3s.URL, SHA256: cfg.K3s.SHA256}
	if given && configured.URL != "" {
		return hostCfg, "", cmdutil.UsageError(errors.New("specify either --k3s or k3s.url in the configuration, " +
			"not both"))
	}
	downloads := fetch.NewClient(cfg.CACerts)
	path, version, err := probeK3s(c, downloads, configured)
	if err == nil && given && path != wanted {
		return hostCfg, "", refusedError(fmt.Sprintf("K3s %s is installed at %s and takes precedence over --k3s; "+
			"replace or remove that binary. Nothing was changed", version, path))
	}
	if !errors.Is(err, release.ErrNoBinary) {
		return hostCfg, version, err
	}
	before, err := host.MachineConfig()
	switch {
	case err != nil:
		return hostCfg, "", err
	case !given && before.K3s != hostCfg: // reuse the earlier source, which avoids another download
		hostCfg = before.K3s
	case strings.ContainsRune(wanted, '/'):
		hostCfg.Path, err = filepath.Abs(wanted)
	default:
		hostCfg, err = release.Locate(c.Context(), downloads, release.DownloadURL, wanted)
	}
	if errors.Is(err, release.ErrNoRelease) {
		return hostCfg, "", cmdutil.UsageError(err)
	}
	if err == nil {
		_, version, err = probeK3s(c, downloads, hostCfg)
	}
	if err != nil {
		err = fmt.Errorf("nothing was changed: %w", err)
	}
	if err != nil && hostCfg.URL != "" {
		err = fmt.Errorf("%w\nBehind a proxy, run `sudo HTTPS_PROXY=http://HOST:PORT muster deploy join …`.\nOn an "+
			"air-gapped machine, copy this file to it and add --k3s FILE:\n  %s", err, hostCfg.URL)
	}
	return hostCfg, version, err
}

// probeK3s runs K3s to get its version, which also detects a binary for the wrong architecture.
func probeK3s(c *cobra.Command, client *http.Client, source release.Source) (path, version string, err error) {
	if source.URL != "" { // the download directory must not be world-readable
		if err := os.MkdirAll(node.DefaultStateDir, 0o700); err != nil {
			return "", "", err
		}
	}
	progress := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
	defer progress.Close()
	finder := release.NewFinder(source, node.K3sDir(node.DefaultStateDir), "", client, nil)
	finder.SetProgress(func(done, total int64) { progress.Report("download K3s", done, total) })
	if path, err = finder.Find(c.Context()); err == nil {
		version, err = finder.Version(c.Context(), path)
	}
	if err != nil { // remove the directories if they are empty
		_ = os.Remove(node.K3sDir(node.DefaultStateDir))
		_ = os.Remove(node.DefaultStateDir)
	}
	return path, version, err
}

// downloadHelm fetches Helm unless the machine has it. The agent would do so for the first bundle, but by then the
// machine may be offline.
func downloadHelm(c *cobra.Command, cfg *config.Config) error {
	progress := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
	defer progress.Close()
	finder := release.NewHelmFinder(node.K3sDir(node.DefaultStateDir), fetch.NewClient(cfg.CACerts))
	finder.SetProgress(func(done, total int64) { progress.Report("download Helm", done, total) })
	_, err := finder.Find(c.Context())
	return err
}

// printJoined prints a summary of the new node, and what Muster does not manage on it.
func printJoined(c *cobra.Command, cfg *config.Config, host hostos.Host, port int) error {
	out := c.OutOrStdout()
	fmt.Fprintln(out, "This machine is now a node.")
	for _, o := range cfg.Summary() {
		if o.What == "site" || o.What == "Kubernetes" {
			fmt.Fprintf(out, "  %-11s %s\n", o.What, o.Text)
		}
	}
	fmt.Fprintln(out, "It keeps its operating system, hostname and users. OS image rollouts skip it.")
	if port != cfg.P2P.VPN.Port {
		fmt.Fprintf(out, "The configured WireGuard port is in use, so the mesh uses UDP port %d on this node.\n", port)
	}
	for _, msg := range host.Advisories(port) {
		fmt.Fprintln(out, msg)
	}
	_, err := fmt.Fprintln(out, "Run `muster why` to see what is pending, or `muster nodes` to list the nodes.")
	return err
}
