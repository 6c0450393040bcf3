package ssh

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
)

// repairCommand is a command for root on a machine. With --site, it runs there through `muster ssh`, prompt included.
type repairCommand struct {
	path string
	// losesData requires --node even in a site of one machine.
	losesData bool
}

var repairCommands = []repairCommand{
	{path: "os status"},
	{path: "os rollback"},
	{path: "os reset", losesData: true},
	{path: "site recover", losesData: true},
	{path: "os data-disk", losesData: true},
}

// AddRemoteRepair adds --site to the repair commands, and defines those that this platform lacks.
func AddRemoteRepair(root *cobra.Command) {
	for _, r := range repairCommands {
		c, missing, err := root.Find(strings.Fields(r.path))
		if err != nil {
			panic(err)
		}
		if len(missing) > 0 { // c is the group
			c.AddCommand(r.remoteOnly(missing[0]))
			continue
		}
		c.Long += "\n\nWith --site, an admin runs this command on the machine that --node names."
		runLocally := cmdutil.AllowRemote(c).RunE
		c.RunE = func(c *cobra.Command, args []string) error {
			if site, _ := cmdutil.Target(c); site != "" {
				return r.run(c, append(givenFlags(c), args...))
			}
			return runLocally(c, args)
		}
	}
}

// remoteOnly returns a command that leaves all flags but the target to the machine.
func (r repairCommand) remoteOnly(name string) *cobra.Command {
	return cmdutil.AllowFlags(&cobra.Command{
		Use: name, Args: cobra.ArbitraryArgs, DisableFlagParsing: true,
		Short: "Run `muster " + r.path + "` on the machine that --site and --node name",
		RunE: func(c *cobra.Command, args []string) error {
			target, others := splitTargetFlags(args)
			if err := c.Flags().Parse(target); err != nil {
				return cmdutil.UsageError(err)
			}
			return r.run(c, others)
		},
	}, cmdutil.SiteFlag, cmdutil.NodeFlag)
}

func splitTargetFlags(args []string) (target, others []string) {
	awaitsValue := false
	for _, arg := range args {
		name, _, hasValue := strings.Cut(arg, "=")
		isTarget := name == "--"+cmdutil.SiteFlag || name == "--"+cmdutil.NodeFlag
		if isTarget || awaitsValue {
			target = append(target, arg)
		} else {
			others = append(others, arg)
		}
		awaitsValue = isTarget && !hasValue
	}
	return target, others
}

// givenFlags returns the flags on c's command line, without the target.
func givenFlags(c *cobra.Command) (args []string) {
	c.Flags().Visit(func(f *pflag.Flag) {
		value := f.Value.String()
		if list, ok := f.Value.(pflag.SliceValue); ok {
			value = strings.Join(list.GetSlice(), ",")
		}
		if !slices.Contains(cmdutil.TargetFlags, f.Name) {
			args = append(args, "--"+f.Name+"="+value)
		}
	})
	return args
}

func (r repairCommand) run(c *cobra.Command, flags []string) error {
	site, node := cmdutil.Target(c)
	if site == "" || (node == "" && r.losesData) {
		return cmdutil.UsageError(fmt.Errorf("`muster %s` acts on one machine; name it with --site and --node", r.path))
	}
	if slices.ContainsFunc(flags, func(flag string) bool { return strings.HasPrefix(flag, "--erase") }) {
		return cmdutil.RefusedError(fmt.Errorf("only `muster fleet remove %s --erase` erases machines remotely", site))
	}
	return RunOnNode(c, site, node, append(strings.Fields(r.path), flags...)...)
}

// sshFailed is the exit code of ssh if it has none from the command.
const sshFailed = 255

// RunOnNode runs muster as root on a node, which may be in rescue mode, so args must hold no secret. node may be "" in
// a site of one machine. The error has the command's exit code.
func RunOnNode(c *cobra.Command, siteName, node string, args ...string) error {
	cfg, err := client.DefaultConfig()
	if err != nil {
		return err
	}
	site, err := cfg.PinnedSite(siteName)
	if err != nil {
		return err
	}
	if node == "" && len(site.Members) == 1 {
		node = site.Members[0].Hostname
	}
	session := sshSession{
		site: siteName, node: node, options: []string{"LogLevel=ERROR"}, isSanitized: true,
		tty:    cmdutil.IsTerminal(c.InOrStdin()) && cmdutil.IsTerminal(c.OutOrStdout()),
		rescue: needsRescue(c.Context(), cfg, site, node),
	}
	err = session.run(c, []string{rootCommandLine(args)})
	if exit, ok := errors.AsType[*api.ExitError](err); ok && exit.Code == sshFailed {
		return fmt.Errorf("the session on %s ended without a result. The machine may be rebooting", node)
	}
	return err
}

// agentProbeTimeout is how long an agent has to respond while its machine is listed as being in rescue mode.
const agentProbeTimeout = 5 * time.Second

// needsRescue reports whether only rescue mode can reach a node. An agent that responds comes first, because a copy of
// the disk is enough to pose as the rescue service.
func needsRescue(ctx context.Context, cfg client.Config, site api.Site, node string) bool {
	presence, err := cfg.Presence(ctx, site)
	if err == nil {
		_, err = presence.FindRescue(site, node)
	}
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, agentProbeTimeout)
	defer cancel()
	connection := cfg.Connection(site.Name, node)
	defer connection.Close()
	client := connection.Client()
	defer client.Close()
	_, err = api.Call(ctx, client, api.GetStatus, nil)
	return err != nil
}

// rootCommandLine returns a shell command that runs muster as root. It ignores SIGHUP, because a reset must continue when
// leaving the site ends the connection.
func rootCommandLine(args []string) string {
	words := []string{`trap '' HUP; exec $([ "$(id -u)" = 0 ] || echo sudo) muster`}
	for _, arg := range args {
		words = append(words, "'"+strings.ReplaceAll(arg, "'", `'\''`)+"'")
	}
	return strings.Join(words, " ")
}
