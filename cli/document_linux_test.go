package cli

import (
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/cli/cmdutil"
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
	fmt.Fprintf(doc, "\n%s %s\n\n%s.\n", heading, c.CommandPath(), c.Short)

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

var (
	// quotedCommand matches a command in backquotes, in prose or in a message.
	quotedCommand = regexp.MustCompile("`(?:bin/)?muster ([^`\"]+)`")
	// promptedCommand matches a command on a line of a Markdown code block.
	promptedCommand = regexp.MustCompile(`(?m)^ *(?:[$#] )?(?:sudo )?(?:bin/)?muster ((?:.*\\\n)*.*)`)
	commandName     = regexp.MustCompile(`^[a-z][a-z0-9-]*$`)
)

// Documentation and messages tell users what to run next, so every command and flag that they name must exist.
func TestQuotedCommands_Exist(t *testing.T) {
	root := NewRootCommand()
	root.InitDefaultCompletionCmd()
	checked := 0
	err := filepath.WalkDir(repositoryRoot, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", ".cache", "build"}, entry.Name()) {
			return fs.SkipDir
		}
		// The changelog names removed commands, and the protocol's signature domains begin with "muster".
		isExempt := entry.Name() == "CHANGELOG.md" || entry.Name() == "protocol.md"
		isDoc := filepath.Ext(path) == ".md" && !isExempt
		isCode := filepath.Ext(path) == ".go" && !strings.HasSuffix(path, "_test.go")
		if !isDoc && !isCode {
			return nil
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		matches := quotedCommand.FindAllStringSubmatch(string(text), -1)
		if isDoc {
			matches = append(matches, promptedCommand.FindAllStringSubmatch(string(text), -1)...)
		}
		for _, match := range matches {
			checked++
			assert.NoError(t, checkCommandLine(root, strings.Fields(match[1])), "%s: muster %s", path, match[1])
		}
		return nil
	})
	require.NoError(t, err)
	require.Greater(t, checked, 500)
}

// checkCommandLine returns an error if words name a subcommand or a long flag that does not exist.
func checkCommandLine(root *cobra.Command, words []string) error {
	c := root
	var flags []string
	for i := 0; i < len(words); i++ {
		word, isLast := strings.CutSuffix(words[i], ";")
		if slices.Contains([]string{"--", "|", "#", "&&"}, word) {
			if rest := words[i+1:]; len(rest) > 0 && rest[0] == "muster" {
				if err := checkCommandLine(root, rest[1:]); err != nil {
					return err
				}
			}
			break
		}
		if name, ok := strings.CutPrefix(word, "--"); ok {
			name, _, hasValue := strings.Cut(name, "=")
			flags = append(flags, name)
			f := c.Flag(name)
			takesValue := (f != nil && f.NoOptDefVal == "") || name == cmdutil.SitesFlag // it may precede its command
			if takesValue && !hasValue {
				i++
			}
		} else if word == "-o" {
			i++
		} else if c.HasSubCommands() && commandName.MatchString(word) {
			sub, _, _ := c.Find([]string{word})
			if sub == c {
				return fmt.Errorf("%s has no subcommand %q", c.CommandPath(), word)
			}
			c = sub
		}
		if isLast {
			break
		}
	}
	if c.DisableFlagParsing { // the flags belong to another program, such as kubectl
		return nil
	}
	for _, name := range flags {
		isBuiltIn := name == "help" || name == "version"
		if commandName.MatchString(name) && !isBuiltIn && c.Flag(name) == nil {
			return fmt.Errorf("%s has no flag --%s", c.CommandPath(), name)
		}
	}
	return nil
}
