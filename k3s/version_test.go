package k3s

import (
	"flag"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestVersionIn_ReadsVersionFromRootfs(t *testing.T) {
	m := newMachine(t)
	require.Equal(t, "v1.36.3+k3s1", VersionIn(t.Context(), m.root).String())
	require.Zero(t, VersionIn(t.Context(), t.TempDir()))
}

func TestCheckArgs_ReportsFlagsThatK3sRejects(t *testing.T) {
	m := newMachine(t)
	require.EqualError(t, CheckArgs(t.Context(), m.root, Server, []string{"--disable traefik", "--kublet-arg=v=1"}),
		"flag provided but not defined: -kublet-arg")
	require.NoError(t, CheckArgs(t.Context(), m.root, Agent, []string{"--kubelet-arg=v=1"}))
	require.NoError(t, CheckArgs(t.Context(), t.TempDir(), Server, []string{"--kublet-arg=v=1"}))
}

// K3s parses its arguments with urfave/cli, and so with package flag. It runs only if that succeeds.
func TestProbeArguments_NeverParse(t *testing.T) {
	word := rapid.SampledFrom([]string{
		"--help=false", "-h=0", "--", "-", "---debug", "stray", "--debug",
		"--disable", "--disable=traefik", "--newer", "",
	})
	rapid.Check(t, func(t *rapid.T) {
		parser := flag.NewFlagSet("server", flag.ContinueOnError)
		parser.SetOutput(io.Discard)
		for _, name := range []string{"help", "h", "debug", "newer"} {
			parser.Bool(name, false, "")
		}
		parser.String("disable", "", "")
		require.Error(t, parser.Parse(probeArguments(Server, rapid.SliceOf(word).Draw(t, "words"))[1:]))
	})
}
