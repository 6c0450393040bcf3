package cli

import (
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/cmdutil"
)

func init() { clitest.NewRoot = NewRootCommand }

func TestCLI_ExitsWithTwoAndHintOnUsageError(t *testing.T) {
	for args, want := range map[string]string{
		"nod":                                    "did you mean `muster node`?",
		"nodes remov kiosk-7":                    "did you mean `muster node remove`?",
		"health":                                 "did you mean `muster why`?",
		"reboot":                                 "did you mean `muster node reboot`?",
		"rescue":                                 "see `muster --help`",
		"node reboot kiosk-7":                    "--site and --node",
		"frobnicate":                             "see `muster --help`",
		"get":                                    "see `muster --help`",
		"help frobnicate":                        "see `muster --help`",
		"os upgrade os:v8 os:v9":                 "usage: `muster os upgrade [IMAGE]",
		"muster1-secretsecretsecretsecretsecret": "unknown command; see",
		"token muster1-secretsecretsecretsecretsecret":          "unknown command; see",
		"token generate muster1-secretsecretsecretsecretsecret": "usage: `muster token generate",
		"token make":                            "see `muster token --help`",
		"site frob":                             "see `muster site --help`",
		"status --nope":                         "see `muster status --help`",
		"status now":                            "see `muster status --help`",
		"nodes -o xml":                          "must be text, json, yaml or wide",
		"rollout status -o wide":                "must be text, json or yaml",
		"site dns set name":                     "see `muster site dns set --help`",
		"site ledger a b":                       "see `muster site ledger --help`",
		"config validate":                       "see `muster config validate --help`",
		"config validate /nowhere":              "no such file",
		"config show --config /none":            "no such file",
		"agent --config /nowhere":               "no such file",
		"token generate --bootstrap x":          "bootstrap address 1",
		"lab download-k3s v1.36":                "want a version such as v1.",
		"token check muster1-secret":            "read from standard input",
		"site open":                             "--max is required",
		"deploy join muster1-secret":            "token",
		"deploy join muster1-secret --config x": "not both",
	} {
		t.Run(args, func(t *testing.T) {
			r := clitest.Run(t, "", strings.Fields(args)...)
			require.Equal(t, api.ExitUsage, r.Code)
			require.Contains(t, r.Stderr, want)
			require.Equal(t, 1, strings.Count(r.Stderr, "\n"), "one line: %s", r.Stderr)
			require.NotContains(t, r.Stderr, "secret")
			require.Empty(t, r.Stdout)
		})
	}
}

func TestCLI_ExitsWithOneWithoutAgent(t *testing.T) {
	dir := t.TempDir()
	for _, args := range []string{
		"status", "why", "nodes", "node list", "logs events", "kubeconfig",
		"site dns list", "site dns set a.b 10.1.0.1", "site dns remove a.b", "site ledger", "support",
	} {
		t.Run(args, func(t *testing.T) {
			r := clitest.Run(t, "", append(strings.Fields(args), "--run-dir", dir)...)
			require.Equal(t, api.ExitFailed, r.Code)
			require.Contains(t, r.Stderr, "check `systemctl status muster`")
			require.Empty(t, r.Stdout)
		})
	}
}

// The agent may be hung when a machine is reset or the package is removed.
func TestCLI_TimesOutOnHungAgent(t *testing.T) {
	dir := t.TempDir()
	l, err := net.Listen("unix", filepath.Join(dir, api.SocketName))
	require.NoError(t, err)
	defer l.Close() // the kernel accepts connections, but nothing reads them
	r := clitest.Run(t, "", "node", "leave", "--yes", "--timeout", "10ms", "--run-dir", dir)
	require.Equal(t, api.ExitFailed, r.Code)
	require.Contains(t, r.Stderr, "deadline exceeded")
}

func TestCLI_HasHelpForEveryCommand(t *testing.T) {
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		if !c.Hidden {
			require.NotEmpty(t, c.Short, c.CommandPath())
			require.False(t, strings.HasSuffix(c.Short, "."), "%s: %q", c.CommandPath(), c.Short)
		}
		for _, sub := range c.Commands() {
			walk(sub)
		}
	}
	root := NewRootCommand()
	walk(root)
	for _, args := range [][]string{nil, {"--help"}, {"token"}, {"site", "dns", "--help"}, {"help", "config", "validate"}} {
		r := clitest.Run(t, "", args...)
		require.Equal(t, api.ExitOK, r.Code, args)
		require.Contains(t, r.Stdout, "Usage:")
	}
}

func TestRootHelp_GroupsEveryCommand(t *testing.T) {
	for _, c := range NewRootCommand().Commands() {
		require.True(t, c.Hidden || c.GroupID != "", "%s has no group", c.CommandPath())
	}
	help := clitest.Run(t, "", "--help").Stdout
	for _, group := range commandGroups {
		require.Contains(t, help, "\n"+group.title+":\n")
	}
	require.NotContains(t, help, "Additional Commands")
}

func TestCommandTree_HasOneNamePerCommandAndOneHiddenParent(t *testing.T) {
	root := NewRootCommand()
	root.InitDefaultCompletionCmd()
	var hidden, aliases []string
	for queue := []*cobra.Command{root}; len(queue) > 0; queue = queue[1:] {
		c := queue[0]
		queue = append(queue, c.Commands()...)
		aliases = append(aliases, c.Aliases...)
		if c.Hidden {
			hidden = append(hidden, c.CommandPath())
		}
	}
	require.Equal(t, []string{"muster internal"}, hidden)
	require.Equal(t, []string{"nodes"}, aliases)
	require.LessOrEqual(t, len(root.Commands())-len(hidden), 26, "add the command to a group")
}

func TestTargetFlags_AreEitherListedOrRejected(t *testing.T) {
	t.Setenv(cmdutil.SiteEnv, "berlin") // --node requires a site
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		for _, sub := range c.Commands() {
			walk(sub)
		}
		if cmdutil.IsGroup(c) {
			return
		}
		for _, name := range cmdutil.TargetFlags {
			listed := strings.Contains(c.Flags().FlagUsages(), "      --"+name+" ")
			require.NoError(t, c.Flags().Set(name, "x"))
			err := c.Root().PersistentPreRunE(c, nil)
			c.Flags().Lookup(name).Changed = false
			if listed {
				require.NoError(t, err, c.CommandPath())
			} else {
				require.ErrorContains(t, err, "`"+c.CommandPath()+"` does not support --"+name)
			}
		}
	}
	walk(NewRootCommand())

	require.Contains(t, clitest.Run(t, "", "nodes", "--help").Stdout, "--site NAME")
	require.NotContains(t, clitest.Run(t, "", "node", "leave", "--help").Stdout, "--site")
	require.NotContains(t, clitest.Run(t, "", "token", "generate", "--help").Stdout, "--run-dir")
}

func TestTokenCheck_ValidatesWithoutEchoingToken(t *testing.T) {
	text := clitest.NewToken(t)
	require.Equal(t, api.ExitOK, clitest.Run(t, text+"\n", "token", "check").Code)
	r := clitest.Run(t, text[:len(text)-3], "token", "check")
	require.Equal(t, api.ExitUsage, r.Code)
	require.NotContains(t, r.Stderr, text[10:30], "an error never shows the token")
	require.Equal(t, api.ExitUsage, clitest.Run(t, "", "token", "check").Code)
}

func TestCompletion_SupportsEachShell(t *testing.T) {
	for _, shell := range []string{"bash", "zsh", "fish"} {
		r := clitest.Run(t, "", "completion", shell)
		require.Equal(t, api.ExitOK, r.Code)
		require.Contains(t, r.Stdout, "muster")
	}
	require.Contains(t, clitest.Run(t, "", "__complete", "site", "dns", "").Stdout, "list\t")
	require.Contains(t, clitest.Run(t, "", "__complete", "nodes", "-o", "").Stdout, "json\nyaml\nwide\n")
	require.Contains(t, clitest.Run(t, "", "__complete", "").Stdout, "why\t")
}
