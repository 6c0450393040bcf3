package cli

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/cli/cmdutil"
)

// Pages and messages tell users what to run next, and units, scripts and slow tests run commands that no compiler sees.
func TestMentionedCommands_Parse(t *testing.T) {
	root := NewRootCommand()
	root.InitDefaultCompletionCmd()
	repository := os.DirFS(repositoryRoot)
	checked := 0
	require.NoError(t, fs.WalkDir(repository, ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains([]string{".git", ".cache", "bin", "build", "dist", "testdata"}, entry.Name()):
			return fs.SkipDir
		case !entry.Type().IsRegular(), mayMentionUnknownCommands(file):
			return nil
		}
		text, err := fs.ReadFile(repository, file)
		for _, words := range mentions(t, file, text) {
			if len(words) == 0 || slices.Contains(notCommands[file], words[0]) {
				continue
			}
			checked++
			if err := checkCommandLine(root, words); err != nil {
				t.Errorf("%s: muster %s: %v (if this is no command, see notCommands)", file, strings.Join(words, " "), err)
			}
		}
		return err
	}))
	require.Greater(t, checked, 1500)
}

func TestMentionedCommands_AreFoundInEveryForm(t *testing.T) {
	for file, text := range map[string]string{
		"wrapped.md":    "Run `muster\nos nope`.",
		"prompt.md":     "$ sudo muster --sites all nodes \\\n  --nope",
		"argument.md":   "`muster node reboot box`",
		"nested.md":     "muster lab exec n1 -- muster nope",
		"page.html":     "<code>muster status -x</code>",
		"unit.service":  "ExecStart=/usr/bin/muster internal nope",
		"script":        `level=$("$muster" nope)`,
		"message.go":    "package p; var _ = \"Run `muster --site \" + site + \" nope`\"",
		"list.go":       `package p; var _ = exec.Command(s.muster, "--site", site, "nope")`,
		"e2e/a_test.go": `package p; var _ = s.muster(0, "", "fleet apply --nope")`,
	} {
		isInvalid := func(words []string) bool { return checkCommandLine(NewRootCommand(), words) != nil }
		assert.True(t, slices.ContainsFunc(mentions(t, file, []byte(text)), isInvalid), file)
	}
}

// mayMentionUnknownCommands is true for unit tests, for the changelog, which names removed commands, and for the
// protocol, whose signature domains begin with "muster".
func mayMentionUnknownCommands(file string) bool {
	isUnitTest := strings.HasSuffix(file, "_test.go") && !strings.HasPrefix(file, "e2e/")
	return isUnitTest || file == "docs/CHANGELOG.md" || file == "docs/reference/protocol.md"
}

// notCommands lists, by file, the words that follow a "muster" that only looks like the program.
var notCommands = map[string][]string{
	"lab/rootfs.go":                   {"kubernetes"},
	"e2e/bench/report/report_test.go": {"fails", "not"},
	"e2e/bench/suite/sites.go":        {"edgevpn"},
	"e2e/bench/suite/suite_test.go":   {"abc1234"},
	"e2e/site/harness_test.go":        {"and"},
	"e2e/systemd/agent_test.go":       {"k3s"},
	"e2e/systemd/package_test.go":     {"amd64", "deb", "rpm"},
	"e2e/ui/page_test.go":             {"ui"},
	"e2e/os/artifacts_test.go":        {"muster-init"},
	"vpn/endpoints.go":                {"flannel"},
}

// unknownWord stands for a Go expression that is not a literal.
const unknownWord = "…"

var (
	// commandPosition matches what precedes "muster" where it is a program, and not a unit, a file or a noun.
	commandPosition = regexp.MustCompile(`(?:^\s*(?:[$#] )?|[` + "`" + `(']|Exec\w+=|<code>|[|;&!] |` +
		`(?:--|sudo|exec|setsid|if|then|until|do|RUN|run:?|see) )"?(?:[\w$./-]*/|\$)?$`)
	// commandEnd matches what follows a command's last word.
	commandEnd    = regexp.MustCompile("[`\n|;&<>()#]|[.,:](?: |$)| -- |   ")
	continuedLine = regexp.MustCompile(`\\\n\s*`)
	wrappedLine   = regexp.MustCompile(`\n\s*`)
	quotedWord    = regexp.MustCompile(`\B'[^'\n]*'|\B"[^"\n]*"|\{\{.*\}\}`)
	commandName   = regexp.MustCompile(`^[a-z][a-z0-9-]*$`)
	flagName      = regexp.MustCompile(`^(?:--([a-z][a-z0-9-]*)|-([a-z]))(=|$)`)
)

// mentions returns the arguments of each muster command in a file.
func mentions(t *testing.T, file string, text []byte) [][]string {
	switch {
	case bytes.IndexByte(text, 0) >= 0:
		return nil
	case path.Ext(file) == ".go":
		return mentionsInGo(t, file, text)
	}
	return mentionsInText(string(text))
}

func mentionsInText(text string) (found [][]string) {
	text = continuedLine.ReplaceAllString(text, " ")
	for rest := text; strings.Contains(rest, "muster"); {
		_, rest, _ = strings.Cut(rest, "muster")
		before := text[:len(text)-len(rest)-len("muster")]
		before = before[strings.LastIndexByte(before, '\n')+1:]
		line, _, _ := strings.Cut(strings.TrimPrefix(rest, `"`), "\n")
		if strings.HasSuffix(before, "`") { // prose may be wrapped
			line, _, _ = strings.Cut(rest, "`")
			line = wrappedLine.ReplaceAllString(line, " ")
		}
		if strings.HasPrefix(line, " ") && commandPosition.MatchString(before) {
			line = quotedWord.ReplaceAllString(line, unknownWord)
			found = append(found, strings.Fields(commandEnd.Split(line, 2)[0]))
		}
	}
	return found
}

// musterHelpers are the functions in e2e that run muster, with the number of arguments that precede the command.
var musterHelpers = map[string]int{"administer": 1, "laptop": 1, "muster": 2, "mustRun": 1, "query": 2, "tryJSON": 0}

func mentionsInGo(t *testing.T, file string, text []byte) (found [][]string) {
	source, err := parser.ParseFile(token.NewFileSet(), file, text, parser.ParseComments|parser.SkipObjectResolution)
	require.NoError(t, err)
	for _, comment := range source.Comments {
		if prose := comment.Text(); strings.Contains(prose, "`muster") {
			found = append(found, mentionsInText(strings.ReplaceAll(prose, "\n", " "))...)
		}
	}
	isE2E := strings.HasPrefix(file, "e2e/")
	ast.Inspect(source, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.CompositeLit:
			found = append(found, mentionsInList(node.Elts)...)
		case *ast.CallExpr:
			function := nameOf(node.Fun)
			if skip, isHelper := musterHelpers[function]; isHelper && isE2E && len(node.Args) > skip {
				found = append(found, strings.Fields(strings.Join(textsOf(node.Args[skip:]), " ")))
			} else if function != "Join" { // of a path
				found = append(found, mentionsInList(node.Args)...)
			}
		case *ast.BasicLit, *ast.BinaryExpr:
			literal := textOf(node)
			if isSignatureDomain := !isE2E && strings.HasPrefix(literal, "muster "); !isSignatureDomain {
				found = append(found, mentionsInText(literal)...)
			}
			return !strings.Contains(literal, "muster") // the parts would be cut short
		}
		return true
	})
	return found
}

// mentionsInList finds a command among the arguments of a call or the elements of a slice.
func mentionsInList(list []ast.Expr) [][]string {
	for i, e := range list {
		if nameOf(e) != "muster" && textOf(e) != "muster" {
			continue
		}
		previous := textsOf(list[:i])
		if !slices.Contains(previous, "systemctl") && !slices.Contains(previous, "journalctl") {
			return [][]string{textsOf(list[i+1:])}
		}
	}
	return nil
}

func nameOf(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}

// textOf evaluates string literals and their concatenations.
func textOf(node ast.Node) string {
	switch node := node.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(node.Value); err == nil {
			return text
		}
	case *ast.BinaryExpr:
		if node.Op == token.ADD {
			return textOf(node.X) + textOf(node.Y)
		}
	}
	return unknownWord
}

func textsOf(list []ast.Expr) (texts []string) {
	for _, e := range list {
		texts = append(texts, textOf(e))
	}
	return texts
}

// checkCommandLine returns an error if words name a subcommand or a flag that does not exist, or pass a word to a
// command that takes no arguments. Prose omits arguments, so none is required.
func checkCommandLine(root *cobra.Command, words []string) error {
	if len(words) > 0 && words[0] == "--"+cmdutil.SitesFlag { // it belongs to the command that follows
		if len(words) <= 2 {
			return nil
		}
		words = slices.Concat(words[2:], words[:2])
	}
	c := root
	for i := 0; i < len(words) && words[i] != "--" && !c.DisableFlagParsing; i++ {
		word := words[i]
		switch match := flagName.FindStringSubmatch(word); {
		case word == "--help", c == root && word == "--version":
			return nil
		case match != nil:
			flag := c.Flag(match[1])
			if shorthand := match[2]; shorthand != "" {
				flag = c.Flags().ShorthandLookup(shorthand)
			}
			if flag == nil {
				return fmt.Errorf("%s has no flag %s", c.CommandPath(), word)
			}
			if flag.NoOptDefVal == "" && match[3] == "" {
				i++ // its value
			}
		case c.HasSubCommands():
			if !commandName.MatchString(word) { // a placeholder, so the command is unknown
				return nil
			}
			sub, _, _ := c.Find([]string{word})
			if sub == c {
				return fmt.Errorf("%s has no subcommand %q", c.CommandPath(), word)
			}
			c = sub
		case c.Name() == "ssh": // the rest is the remote command
			return nil
		case commandName.MatchString(word) && takesNoArguments(c):
			return fmt.Errorf("%s takes no argument, but has %q", c.CommandPath(), word)
		}
	}
	return nil
}

func takesNoArguments(c *cobra.Command) bool {
	return c.ValidateArgs(nil) == nil && c.ValidateArgs([]string{"word"}) != nil
}
