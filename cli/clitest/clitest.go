// Package clitest runs the command line inside a test, and serves a fake agent for it.
package clitest

import (
	"bytes"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/p2p/token"
)

// NewRoot returns the root of the commands that [Run] knows. Most packages leave it to [Main].
var NewRoot func() *cobra.Command

// Main runs a package's tests with [UseCommands], and away from the host's services.
func Main(m *testing.M, constructors ...func() *cobra.Command) {
	UseCommands(constructors...)
	systemtest.RaiseParallelism()
	os.Exit(systemtest.HideServices(m.Run))
}

// UseCommands gives [Run] only the top-level commands that the constructors return, so that a package's tests need not
// link the whole command line. Any other command panics, because its usage error could make a test pass.
func UseCommands(constructors ...func() *cobra.Command) {
	NewRoot = func() *cobra.Command {
		root := &cobra.Command{Use: "muster", FParseErrWhitelist: cobra.FParseErrWhitelist{UnknownFlags: true}}
		for _, newCommand := range constructors {
			root.AddCommand(newCommand())
		}
		cmdutil.FinishRoot(root).RunE = func(_ *cobra.Command, args []string) error {
			panic("this package's tests lack the command for: " + strings.Join(args, " "))
		}
		return root
	}
}

// A test's command must never default to the developer's own site.
func init() { cmdutil.IsNode = func() bool { return true } }

// Result is the exit code and the output of a command.
type Result struct {
	Code           int
	Stdout, Stderr string
}

// Run runs the command line.
func Run(t *testing.T, stdin string, args ...string) Result {
	t.Helper()
	var stdout, stderr bytes.Buffer
	code := RunWithStreams(t.Context(), strings.NewReader(stdin), &stdout, &stderr, args...)
	return Result{code, stdout.String(), stderr.String()}
}

// RunWithStreams runs the command line with the given context and streams, and returns its exit code.
func RunWithStreams(ctx context.Context, stdin io.Reader, stdout, stderr io.Writer, args ...string) int {
	oldArgs := os.Args
	os.Args = append([]string{"muster"}, args...)
	defer func() { os.Args = oldArgs }()
	root := NewRoot()
	root.SetIn(stdin)
	root.SetOut(stdout)
	root.SetErr(stderr)
	root.SetArgs(args)
	return cmdutil.HandleError(cmdutil.Execute(ctx, root), stderr)
}

// NewToken returns a new network token.
func NewToken(t *testing.T) string {
	t.Helper()
	generated, err := token.Generate(token.Options{})
	require.NoError(t, err)
	return generated.Encode()
}

func WriteConfig(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "config.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// FakeTerminal makes commands behave as if they ran on a terminal.
func FakeTerminal(t *testing.T) {
	old := cmdutil.IsTerminal
	cmdutil.IsTerminal = func(any) bool { return true }
	t.Cleanup(func() { cmdutil.IsTerminal = old })
}

// RunTool runs a program that must succeed, and returns its output.
func RunTool(t testing.TB, name string, args ...string) string {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	require.NoError(t, err, "%s %v: %s", name, args, out)
	return strings.TrimSpace(string(out))
}
