package cmdutil

import (
	"context"
	"io"
	"io/fs"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

// fakeTerminals makes IsTerminal accept only the given streams. tty is the controlling terminal, or nil.
func fakeTerminals(t *testing.T, tty io.Reader, streams ...any) {
	oldIs, oldOpen := IsTerminal, openTerminal
	t.Cleanup(func() { IsTerminal, openTerminal = oldIs, oldOpen })
	IsTerminal = func(stream any) bool {
		for _, s := range streams {
			if s == stream {
				return true
			}
		}
		return false
	}
	openTerminal = func() (io.ReadCloser, error) {
		if tty == nil {
			return nil, fs.ErrNotExist
		}
		return io.NopCloser(tty), nil
	}
}

func newConfirmedCommand(t *testing.T, in io.Reader, stderr io.Writer, args ...string) (*cobra.Command, *Confirmation) {
	c := &cobra.Command{}
	confirm := AddConfirmFlags(c)
	c.SetContext(t.Context())
	c.SetIn(in)
	c.SetErr(stderr)
	require.NoError(t, c.ParseFlags(args))
	return c, confirm
}

func TestConfirmation_Ask(t *testing.T) {
	for name, tc := range map[string]struct {
		args       []string
		terminal   bool
		answer     string
		mayProceed bool
		proceed    bool
		code       int
	}{
		"--yes":                 {args: []string{"--yes"}, mayProceed: true, proceed: true},
		"-y on a terminal":      {args: []string{"-y"}, terminal: true, mayProceed: true, proceed: true},
		"--dry-run":             {args: []string{"--dry-run"}},
		"--dry-run beats --yes": {args: []string{"--dry-run", "--yes"}, terminal: true, answer: "y\n"},
		"no terminal":           {answer: "y\n", code: api.ExitUsage},
		"y":                     {terminal: true, answer: "y\n", mayProceed: true, proceed: true},
		"YES":                   {terminal: true, answer: " YES\r\n", mayProceed: true, proceed: true},
		"n":                     {terminal: true, answer: "n\n", mayProceed: true, code: api.ExitRefused},
		"enter":                 {terminal: true, answer: "\n", mayProceed: true, code: api.ExitRefused},
		"end of input":          {terminal: true, mayProceed: true, code: api.ExitRefused},
	} {
		t.Run(name, func(t *testing.T) {
			in := strings.NewReader(tc.answer)
			if tc.terminal {
				fakeTerminals(t, nil, in)
			}
			var stderr strings.Builder
			c, confirm := newConfirmedCommand(t, in, &stderr, tc.args...)
			require.Equal(t, tc.mayProceed, confirm.MayProceed(c))
			proceed, err := confirm.Ask(c)
			require.Equal(t, tc.proceed, proceed)
			require.Equal(t, tc.code, HandleError(err, io.Discard))
			require.Equal(t, tc.terminal && len(tc.args) == 0, strings.Contains(stderr.String(), "[y/N]"))
		})
	}
}

func TestConfirmation_PromptsOnControllingTerminalIfStdinCarriesData(t *testing.T) {
	var stderr strings.Builder
	in := strings.NewReader("key\n")
	c, confirm := newConfirmedCommand(t, in, &stderr)

	fakeTerminals(t, strings.NewReader("y\n"), &stderr)
	proceed, err := confirm.Ask(c)
	require.NoError(t, err)
	require.True(t, proceed)
	require.Equal(t, len("key\n"), in.Len(), "standard input was read")

	fakeTerminals(t, strings.NewReader("y\n"))
	_, err = confirm.Ask(c)
	require.ErrorIs(t, err, ErrNoTerminal, "the prompt would be invisible")

	fakeTerminals(t, nil, &stderr)
	_, err = confirm.Ask(c)
	require.ErrorIs(t, err, ErrNoTerminal)
}

func TestConfirmation_AskTypedRequiresExactWord(t *testing.T) {
	for answer, want := range map[string]bool{
		"/dev/sda\n": true, "/dev/sda": true, "": false, "y\n": false, "yes\n": false, "/dev/sdb\n": false,
	} {
		in := strings.NewReader(answer)
		fakeTerminals(t, nil, in)
		c, confirm := newConfirmedCommand(t, in, io.Discard)
		got, err := confirm.AskTyped(c, "/dev/sda")
		require.Equal(t, want, got, "%q", answer)
		require.Equal(t, want, err == nil, "%q: %v", answer, err)
	}
}

func TestConfirmation_ReturnsOnInterrupt(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	silent, w := io.Pipe()
	t.Cleanup(func() { require.NoError(t, w.Close()) })
	fakeTerminals(t, nil, silent)
	c, confirm := newConfirmedCommand(t, silent, io.Discard)
	c.SetContext(ctx)
	_, err := confirm.Ask(c)
	require.ErrorIs(t, err, context.Canceled)
}
