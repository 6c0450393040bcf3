package process

import (
	"context"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPipe_ReportsOnlyProgramAndStderr(t *testing.T) {
	for _, tc := range []struct{ name, script, stdout, err string }{
		{name: "success", script: "cat; echo warning >&2", stdout: "secret input"},
		{name: "failure", script: "cat; echo broken >&2; exit 3", stdout: "secret input", err: "sh: exit status 3: broken"},
		{name: "silent failure", script: "exit 1", err: "sh: exit status 1"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			stdout, err := Pipe(t.Context(), "secret input", "/bin/sh", "-c", tc.script, "sh", "secret argument")
			require.Equal(t, tc.stdout, stdout)
			if tc.err == "" {
				require.NoError(t, err)
				return
			}
			require.EqualError(t, err, tc.err)
			require.ErrorAs(t, err, new(*exec.ExitError))
		})
	}
}

func TestRun_WrapsTheCause(t *testing.T) {
	require.ErrorIs(t, Run(t.Context(), "no-such-program"), exec.ErrNotFound)

	ctx, cancel := context.WithCancel(t.Context())
	go cancel()
	require.ErrorIs(t, Run(ctx, "sleep", "3600"), context.Canceled)
}

func TestOutput_IsBounded(t *testing.T) {
	const flood = "head -c 40M /dev/zero"
	stdout, err := Output(t.Context(), "sh", "-c", flood)
	require.ErrorIs(t, err, ErrOutputTooLarge)
	require.Equal(t, MaxOutputSize, len(stdout))

	require.NoError(t, Run(t.Context(), "sh", "-c", flood))

	var failure *Error
	require.ErrorAs(t, Run(t.Context(), "sh", "-c", flood+" >&2; false"), &failure)
	require.Equal(t, MaxMessageSize, len(failure.Stderr))
}
