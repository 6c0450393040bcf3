// Package clitest runs the command line inside a test, and serves a fake agent for it.
package clitest

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
)

// NewRoot returns the root command. A command package cannot import package cli without an import cycle, so its tests
// set this variable in an external test file.
var NewRoot func() *cobra.Command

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
	r := Run(t, "", "token", "generate")
	require.Equal(t, api.ExitOK, r.Code)
	return strings.TrimSpace(r.Stdout)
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
