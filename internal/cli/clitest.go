package cli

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
)

// NewRoot returns the root command. A package of commands cannot import package cli, which imports it, so its tests set
// this in an external test file.
var NewRoot func() *cobra.Command

type result struct {
	code             int
	stdout, complain string
}

// muster runs the command line.
func muster(t *testing.T, stdin string, args ...string) result {
	t.Helper()
	var stdout, stderr bytes.Buffer
	code := musterOn(t.Context(), strings.NewReader(stdin), &stdout, &stderr, args...)
	return result{code, stdout.String(), stderr.String()}
}

// musterOn is muster until ctx ends, on these streams.
func musterOn(ctx context.Context, stdin io.Reader, stdout, stderr io.Writer, args ...string) int {
	were := os.Args
	os.Args = append([]string{"muster"}, args...)
	defer func() { os.Args = were }()
	root := NewRoot()
	root.SetIn(stdin)
	root.SetOut(stdout)
	root.SetErr(stderr)
	root.SetArgs(args)
	return finish(execute(ctx, root), stderr)
}

func newToken(t *testing.T) string {
	t.Helper()
	r := muster(t, "", "token", "generate")
	require.Equal(t, api.ExitDone, r.code)
	return strings.TrimSpace(r.stdout)
}

func write(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "config.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// onTerminal makes the commands believe that somebody is there to answer.
func onTerminal(t *testing.T) {
	was := isTerminal
	isTerminal = func(any) bool { return true }
	t.Cleanup(func() { isTerminal = was })
}
