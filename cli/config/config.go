// Package config implements `muster config`, which creates, validates and rolls out cloud-configs.
package config

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/fanout"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/fleet"
)

// NewCommand returns `muster config`.
func NewCommand() *cobra.Command {
	parent := &cobra.Command{
		Use:   "config",
		Short: "Create, validate and roll out configuration",
		Long: `Create and validate cloud-configs, and change the configuration of a running site.

apply, status and undo act on the whole site; run them on a master or with
--site.`,
		Example: `  muster config init --out site.yaml
  muster config apply site.yaml
  muster config status`,
	}
	parent.AddCommand(newInitCommand(), newApplyCommand(), newShowCommand(),
		newValidateCommand(), newSchemaCommand(),
		fanout.Query(cmdutil.QueryCommand(&cobra.Command{
			Use: "status", Args: cobra.NoArgs,
			Short: "Show the site's configuration revision and each node's progress",
		}, cmdutil.QueryEndpoint(api.GetConfig), api.WriteConfiguration)),
		configChangeCommand(&cobra.Command{
			Use: "undo", Args: cobra.NoArgs,
			Short: "Roll back to the previous configuration",
			Long: `Roll the site back to its previous configuration. As with apply, a canary node
tests it before the other nodes apply it.`,
		}, func(*cobra.Command, []string) (api.ConfigurationRequest, error) {
			return api.ConfigurationRequest{Action: api.ConfigurationUndo}, nil
		}))
	return parent
}

func newShowCommand() *cobra.Command {
	var files []string
	var raw bool
	c := cmdutil.AllowRemote(&cobra.Command{
		Use: "show", Args: cobra.NoArgs,
		Short: "Print the configuration of this machine or of the site",
		Long: `Print this machine's effective configuration: all files merged, with the origin
of each value and with secrets redacted.

With --site or --raw, print the site's file as it was applied. It contains the
site's secrets, except the token. Add --node for that node's file. Workers omit the
settings that only masters need. What the site chose for omitted keys goes to
standard error. ` + "`muster config status`" + ` shows what commands have overridden.`,
		Example: `  muster config show
  muster --site berlin config show`,
	})
	c.Flags().StringArrayVar(&files, "config", nil,
		"read `FILE` instead of this machine's configuration, and do not fetch config_url; may be repeated")
	c.Flags().BoolVar(&raw, "raw", false, "print the site's file as it was applied, including secrets")
	c.MarkFlagsMutuallyExclusive("config", "raw")
	c.RunE = func(c *cobra.Command, _ []string) error {
		site, node := cmdutil.Target(c)
		switch {
		case files != nil && c.Flags().Changed("site"):
			return cmdutil.UsageError(errors.New("--config and --site cannot be used together"))
		case files == nil && (site != "" || raw):
			printed, err := cmdutil.Call(c, api.GetConfigText, nil)
			if err != nil {
				return err
			}
			text := printed.Text
			if node != "" {
				text = printed.Local
			}
			_, err = io.WriteString(c.OutOrStdout(), text)
			for _, key := range slices.Sorted(maps.Keys(printed.Automatic)) { // not in the file, which may be applied again
				fmt.Fprintf(c.ErrOrStderr(), "# chosen automatically: %s: %s\n", key, printed.Automatic[key])
			}
			return err
		case files == nil && runtime.GOOS != "linux":
			return cmdutil.UsageError(errors.New("--site or --config is required on this operating system"))
		}
		return printMergedConfig(c, files)
	}
	return c
}

func newApplyCommand() *cobra.Command {
	c := configChangeCommand(&cobra.Command{
		Use: "apply FILE", Args: cobra.ExactArgs(1), ValidArgsFunction: cmdutil.CompleteCloudConfigs,
		Short: "Roll out a new configuration to the site",
		Long: `Replace the site's configuration with FILE (- for standard input). The command
first shows the diff and what each node must restart. It runs sops to decrypt a
file that SOPS has encrypted.

One node, the canary, applies the configuration first. If it fails its health
check, it rolls back and the other nodes are not changed. Otherwise they apply it
one at a time. Offline nodes catch up later, and edits on a node are replaced.
Ctrl-C stops the command, not the rollout.

p2p.users, cosign-key and upgrade.window take effect at once. A new upgrade.release
is rolled out after the rest. What can interrupt a working application waits for
upgrade.window and for the end of a pause, unless you pass --now; the preview lists
it. Applying the same file again retries it after a failure.

A release or a user that a command has set stays until that entry changes in FILE.
Without upgrade.release, the site keeps its release.

Each node keeps its token and its own settings, such as hostname, role and disk.
Workers do not receive the settings that only masters need. A file with the
token of another site is refused.

Exit codes: 0 every node applied it or reported why not, 1 a node or the release
rolled back or a change has no effect on a package installation, 2 invalid file,
3 deferred, interrupted or site unreachable, 4 refused or declined.`,
		Example: `  muster --site berlin config apply site.yaml --dry-run
  muster --site berlin config apply site.yaml --first kiosk-7 --yes`,
	}, applyRequest)
	c.Flags().String("first", "", "`NODE` to use as the canary (default: a worker)")
	cmdutil.Complete(c, "first", func(c *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
		return cmdutil.CompleteNodes(c, nil, typed)
	})
	return c
}

// applyRequest returns the request for the arguments and flags of `config apply`.
func applyRequest(c *cobra.Command, args []string) (req api.ConfigurationRequest, err error) {
	flag := func(name string) string { return c.Flag(name).Value.String() }
	req.Action, req.Canary = api.ConfigurationApply, flag("first")
	req.Text, err = readSiteConfig(c, args[0])
	return req, err
}

// readSiteConfig reads and validates a site's configuration. The site validates it too, but does not know the file name.
func readSiteConfig(c *cobra.Command, name string) (string, error) {
	text, err := cmdutil.ReadDecrypted(c, name)
	if name == "-" {
		name = "standard input"
	}
	switch {
	case err != nil:
		return "", cmdutil.UsageError(fmt.Errorf("read configuration: %w", err))
	case len(text) > api.MaxRequestSize:
		return "", cmdutil.UsageError(fmt.Errorf(
			"%s is larger than %d KB; put large files into the image, or download them in a stage",
			name, api.MaxRequestSize>>10))
	}
	return string(text), cmdutil.WrapInvalid(config.CheckSite(name, text))
}

// configChangeCommand makes c change a configuration: it shows the plan, asks for confirmation, applies the change and
// waits.
func configChangeCommand(
	c *cobra.Command, buildRequest func(*cobra.Command, []string) (api.ConfigurationRequest, error),
) *cobra.Command {
	output := cmdutil.AddOutputFlag(cmdutil.AllowFlags(c, cmdutil.SiteFlag, cmdutil.RunDirFlag))
	confirm := cmdutil.AddConfirmFlags(c)
	now := c.Flags().Bool("now", false, cmdutil.NowUsage)
	c.RunE = func(c *cobra.Command, args []string) error {
		req, err := buildRequest(c, args)
		if err != nil {
			return err
		}
		req.Now = *now
		cmdutil.RequireMaster(c)
		current, err := cmdutil.Call(c, api.GetConfig, nil)
		if err != nil {
			return err
		}
		req.DryRun = true
		plan, err := cmdutil.Call(c, api.ChangeConfig, req)
		if err != nil {
			return err
		}
		if confirm.DryRun() {
			return cmdutil.Print(c, *output, plan, api.WriteConfigurationPlan)
		}
		if req.Action == api.ConfigurationApply && plan.IsNoOp(current.State, req.Now) {
			for _, note := range plan.Notes() {
				fmt.Fprintln(c.ErrOrStderr(), note)
			}
			return reportUnchanged(c, current, *output)
		}
		if err := api.WriteConfigurationPlan(c.ErrOrStderr(), plan); err != nil {
			return err
		}
		if proceed, err := confirm.Ask(c); !proceed {
			return err
		}
		if err := recordTargetRelays(c, req.Text); err != nil {
			return err
		}
		req.DryRun = false
		req.ExpectedID = new(current.ID())
		if plan, err = cmdutil.Call(c, api.ChangeConfig, req); err != nil {
			return err
		}
		return cmp.Or(watchConfig(c, plan.ID, *output), plan.CheckEffect())
	}
	return c
}

// recordTargetRelays keeps the site that --site selects reachable if text moves it to other relays.
func recordTargetRelays(c *cobra.Command, text string) error {
	site, _ := cmdutil.Target(c)
	if site == "" || text == "" {
		return nil
	}
	cfg, err := client.DefaultConfig()
	if err != nil {
		return err
	}
	return fleet.RecordRelays(cfg, site, text)
}

// reportUnchanged finishes a command that has nothing to change. It waits for a rollout that is still in progress, so
// that a rerun of a pipeline has the same outcome as the first run.
func reportUnchanged(c *cobra.Command, current api.Configuration, output cmdutil.Format) error {
	switch {
	case current.State == api.ConfigurationProgressing, current.State == api.ConfigurationDeferred:
		return watchConfig(c, current.ID(), output)
	case output.IsStructured():
		return output.Encode(c.OutOrStdout(), current)
	}
	return cmdutil.Println(c, "The configuration is unchanged.")
}

// watchConfig shows the rollout of a revision until every machine has applied it or reported why not.
func watchConfig(c *cobra.Command, id string, output cmdutil.Format) error {
	w := cmdutil.Watcher[api.Configuration]{
		Subject: "the configuration change", Hint: "Run `muster config status` to see its progress",
		Endpoint: api.GetConfig, Print: printConfigProgress,
		IsDone: func(current api.Configuration) bool {
			isOver := current.IsFinished() || current.State == api.ConfigurationNone
			return (current.ID() == id && isOver) || isSuperseded(current, id)
		},
	}
	current, err := w.Watch(c)
	if err == nil && (output.IsStructured() || current.State != api.ConfigurationHalted) { // otherwise the error has all the details
		err = cmdutil.Print(c, output, current, api.WriteConfiguration)
	}
	switch {
	case err != nil:
		return err
	case isSuperseded(current, id):
		return fmt.Errorf("this change was superseded by %s", api.DescribeRevision(*current.Revision))
	case current.State == api.ConfigurationHalted:
		return errors.New(current.Conditions.Paragraph())
	case current.State == api.ConfigurationDeferred:
		return deferredError(current.Conditions)
	}
	return nil
}

// deferredError ends a command whose change waits for the maintenance window or for the end of a pause.
func deferredError(why condition.Reports) error {
	return cmdutil.TimeoutError(fmt.Errorf("the change is deferred, and continues by itself. %s "+
		"To override that, repeat the command with --now", why.Paragraph()))
}

// isSuperseded reports whether the site has a later revision than id. It compares revision numbers, because a different
// ID may only mean that the responding node lags behind.
func isSuperseded(current api.Configuration, id string) bool {
	before, _, _ := strings.Cut(id, "-")
	number, err := strconv.ParseUint(before, 10, 64)
	return err == nil && current.Revision != nil && current.Revision.Number > number
}

func printConfigProgress(p *cmdutil.Progress, current api.Configuration) (err error) {
	for _, m := range current.Machines {
		err = errors.Join(err, p.Report(m.ID, cmp.Or(m.Hostname, m.ID)+": "+string(m.Step), m.Conditions))
	}
	if current.State == api.ConfigurationProgressing {
		err = errors.Join(err, p.Report("", "", current.Conditions))
	}
	return err
}
