package cmdutil

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
)

// SiteEnv is the environment variable that supplies the default for --site.
const SiteEnv = "MUSTER_SITE"

// The target flags select the agent that a command talks to.
const (
	SiteFlag   = "site"
	NodeFlag   = "node"
	RunDirFlag = "run-dir"
)

// TargetFlags lists the target flags.
var TargetFlags = []string{SiteFlag, NodeFlag, RunDirFlag}

// targetAnnotation holds the target flags that a command supports, separated by spaces.
const targetAnnotation = "target-flags"

// AllowFlags declares the target flags that c supports.
func AllowFlags(c *cobra.Command, flags ...string) *cobra.Command {
	if c.Annotations == nil {
		c.Annotations = map[string]string{}
	}
	c.Annotations[targetAnnotation] = strings.Join(flags, " ")
	return c
}

// AllowRemote declares that c can talk to a remote site as well as to the local agent. Do not use it for commands that
// act on the local machine: they would act here instead of on the remote node.
func AllowRemote(c *cobra.Command) *cobra.Command { return AllowFlags(c, TargetFlags...) }

// AllowRunDir declares that c uses the local agent or its run directory, and cannot target a remote site.
func AllowRunDir(c *cobra.Command) *cobra.Command { return AllowFlags(c, RunDirFlag) }

func allowsFlag(c *cobra.Command, flag string) bool {
	return slices.Contains(strings.Fields(c.Annotations[targetAnnotation]), flag)
}

// AddTargetFlags adds the target flags to c and its subcommands. They are not persistent flags, so that each command's
// help lists only those that it supports. The others are hidden, and [CheckTargetFlags] rejects them.
func AddTargetFlags(c *cobra.Command) {
	f := c.Flags()
	f.String(SiteFlag, "", "`NAME` of a remote site, as set up by muster login (default $"+SiteEnv+", or the only one)")
	f.String(NodeFlag, "", "hostname or ID of the `NODE` to connect to")
	f.String(RunDirFlag, api.DefaultRunDir, "`DIR` that contains the local agent's socket")
	for _, name := range TargetFlags {
		f.Lookup(name).Hidden = !allowsFlag(c, name)
	}
	Complete(c, SiteFlag, completeSites)
	Complete(c, NodeFlag, cobra.NoFileCompletions)
	for _, sub := range c.Commands() {
		AddTargetFlags(sub)
	}
}

func completeSites(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	clientConfig, err := client.DefaultConfig()
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	return clientConfig.Sites(), cobra.ShellCompDirectiveNoFileComp
}

// CheckTargetFlags returns a usage error if c was given a target flag that it does not support, or an incomplete
// target.
func CheckTargetFlags(c *cobra.Command, _ []string) error {
	if IsGroup(c) { // it only prints help or an error
		return nil
	}
	for _, name := range TargetFlags {
		if !c.Flags().Changed(name) || allowsFlag(c, name) {
			continue
		}
		if name != RunDirFlag && !allowsFlag(c, SiteFlag) {
			return UsageError(fmt.Errorf("`%s` does not support --%s; it runs only on the local machine",
				c.CommandPath(), name))
		}
		return UsageError(fmt.Errorf("`%s` does not support --%s; see `%[1]s --help`", c.CommandPath(), name))
	}
	switch site, node := Target(c); {
	case c.Flags().Changed(SiteFlag) && flagValue(c, SiteFlag) == "":
		return UsageError(errors.New("--site must not be empty"))
	case node != "" && site == "":
		return UsageError(errors.New("--node requires --site"))
	}
	return nil
}

// Target returns the site and the node that --site, MUSTER_SITE and --node select, or else the default site. site is ""
// for the local agent.
func Target(c *cobra.Command) (site, node string) {
	if site = cmp.Or(flagValue(c, SiteFlag), os.Getenv(SiteEnv)); site == "" {
		site = defaultSite(c)
	}
	return site, flagValue(c, NodeFlag)
}

// IsNode reports whether an agent has run on this machine. It need not be running: a command for a broken node must not
// go to another site.
var IsNode = func() bool {
	_, err := os.Stat(api.DefaultStateDir)
	return !errors.Is(err, fs.ErrNotExist)
}

// defaultSite returns the only known site outside a fleet, unless the command may be meant for this machine.
func defaultSite(c *cobra.Command) string {
	isOSCommand := c.HasParent() && c.Parent().Name() == "os"
	isLocal := isOSCommand || c.Flags().Changed(RunDirFlag) || IsNode()
	if isLocal || !allowsFlag(c, SiteFlag) || HasSites(c) {
		return ""
	}
	clientConfig, err := client.DefaultConfig()
	if sites := clientConfig.Sites(); err == nil && len(sites) == 1 && !clientConfig.IsFleet() {
		return sites[0]
	}
	return ""
}

// CommandPrefix returns how a command for the same site begins: "muster" or "muster --site NAME".
func CommandPrefix(c *cobra.Command) string {
	if site, _ := Target(c); site != "" {
		return "muster --site " + site
	}
	return "muster"
}

// RunDir returns the value of --run-dir.
func RunDir(c *cobra.Command) string { return cmp.Or(flagValue(c, RunDirFlag), api.DefaultRunDir) }

// flagValue returns "" if c has no such flag, which is the case for cobra's hidden completion command.
func flagValue(c *cobra.Command, name string) string {
	if flag := c.Flags().Lookup(name); flag != nil {
		return flag.Value.String()
	}
	return ""
}
