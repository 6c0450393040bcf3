package cli

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite docs/reference/cli.md")

const (
	repositoryRoot = ".."
	flagColumns    = 100
)

func TestDocument_MatchesCommands(t *testing.T) {
	root := NewRootCommand()
	// This default depends on the user. The reference shows root's.
	relay, _, err := root.Find([]string{"relay"})
	require.NoError(t, err)
	relay.Flag("state-dir").DefValue = "/var/lib/muster-relay"

	var doc strings.Builder
	doc.WriteString("# CLI reference\n\n<!-- Generated from package cli by \"make docs\". Do not edit. -->\n")
	writeIndex(&doc, root)
	common := commonFlags(root)
	fmt.Fprintf(&doc, "\n## Common flags\n\nEach command lists those that it accepts.\n\n```text\n%s```\n",
		common.FlagUsagesWrapped(flagColumns))
	writeCommand(&doc, root, common)

	path := filepath.Join(repositoryRoot, "docs/reference/cli.md")
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(doc.String()), 0o644))
	}
	have, err := os.ReadFile(path)
	require.NoError(t, err)
	upToDate := doc.String() == string(have)
	require.True(t, upToDate, "%s is out of date; run make docs", path)
}

// writeIndex lists the top-level commands by group.
func writeIndex(doc *strings.Builder, root *cobra.Command) {
	doc.WriteString("\n| Group | Commands |\n|---|---|\n")
	for _, group := range root.Groups() {
		var links []string
		for _, c := range root.Commands() {
			if c.GroupID == group.ID && c.IsAvailableCommand() {
				links = append(links, fmt.Sprintf("[%s](#muster-%[1]s)", c.Name()))
			}
		}
		fmt.Fprintf(doc, "| %s | %s |\n", strings.TrimSuffix(group.Title, ":"), strings.Join(links, ", "))
	}
}

// writeCommand writes the sections of c and its subcommands.
func writeCommand(doc *strings.Builder, c *cobra.Command, common *pflag.FlagSet) {
	heading := "##"
	if c.HasParent() && c.Parent().HasParent() {
		heading = "###"
	}
	fmt.Fprintf(doc, "\n%s %s\n", heading, c.CommandPath())
	// As in --help, the long description replaces the short one, unless that has a qualifier such as "(on a master)".
	if c.Long == "" || strings.HasSuffix(c.Short, ")") {
		fmt.Fprintf(doc, "\n%s.\n", c.Short)
	}

	var help []string
	if c.Long != "" {
		help = append(help, c.Long)
	}
	help = append(help, "Usage: "+c.UseLine())
	if c.HasExample() {
		help = append(help, "Examples:\n"+c.Example)
	}
	own := pflag.NewFlagSet("", pflag.ContinueOnError)
	var shared []string
	for _, f := range visibleFlags(c) {
		if other := common.Lookup(f.Name); other != nil && other.Usage == f.Usage {
			shared = append(shared, "--"+f.Name)
		} else {
			own.AddFlag(f)
		}
	}
	if own.HasFlags() {
		help = append(help, "Flags:\n"+strings.TrimRight(own.FlagUsagesWrapped(flagColumns), "\n"))
	}
	if shared != nil {
		help = append(help, "Common flags: "+strings.Join(shared, ", "))
	}
	fmt.Fprintf(doc, "\n```text\n%s\n```\n", strings.Join(help, "\n\n"))

	for _, sub := range c.Commands() {
		if sub.IsAvailableCommand() {
			writeCommand(doc, sub, common)
		}
	}
}

func visibleFlags(c *cobra.Command) []*pflag.Flag {
	var flags []*pflag.Flag
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden {
			flags = append(flags, f)
		}
	})
	return flags
}

// commonFlags returns the flags that at least five commands have with the same meaning.
func commonFlags(root *cobra.Command) *pflag.FlagSet {
	common := pflag.NewFlagSet("", pflag.ContinueOnError)
	uses := map[[2]string]int{}
	for queue := []*cobra.Command{root}; len(queue) > 0; queue = queue[1:] {
		queue = append(queue, queue[0].Commands()...)
		for _, f := range visibleFlags(queue[0]) {
			meaning := [2]string{f.Name, f.Usage}
			uses[meaning]++
			if uses[meaning] >= 5 && common.Lookup(f.Name) == nil {
				common.AddFlag(f)
			}
		}
	}
	return common
}
