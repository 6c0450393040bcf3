package steps

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRunStage_KeepsOutputOfFailedCommandsForRoot(t *testing.T) {
	runner := Runner{OutputFile: filepath.Join(t.TempDir(), "new", "output.json")}
	stages := parseStages(t, `
  boot:
  - {name: skipped, if: "echo condition; false"}
  - {name: mount, commands: [echo fine, "echo S3cret >&2; exit 32"]}
  network: [{commands: ["seq 300000; false"]}]
`)
	for range 2 {
		err := runner.RunStage(t.Context(), "boot", stages)
		require.ErrorContains(t, err, "muster logs steps")
		require.NotContains(t, err.Error(), "S3cret")
	}
	lines, err := ReadOutput(runner.OutputFile)
	require.NoError(t, err)
	require.Regexp(t, `^\S+ stage "boot", step "mount": exit status 32\n  S3cret$`, strings.Join(lines, "\n"))

	require.Error(t, runner.RunStage(t.Context(), "network", stages))
	lines, err = ReadOutput(runner.OutputFile)
	require.NoError(t, err)
	require.Equal(t, "  300000", lines[len(lines)-1])
	info, err := os.Stat(runner.OutputFile)
	require.NoError(t, err)
	require.EqualValues(t, 0o600, info.Mode())
	require.Less(t, info.Size(), int64(2*maxFailureOutput))

	runner.OutputFile += "/unwritable"
	require.EqualError(t, runner.RunStage(t.Context(), "network", stages), `run stage "network": command failed: exit status 1`)
}

func TestSaveFailure_ReplacesDamagedFileAndKeepsLatest(t *testing.T) {
	file := filepath.Join(t.TempDir(), "output.json")
	require.NoError(t, os.WriteFile(file, []byte("[{"), 0o600))
	for i := range maxFailures + 1 {
		require.NoError(t, saveFailure(file, "step", strconv.Itoa(i), strconv.Itoa(i), os.ErrInvalid))
	}
	all, err := readFailures(file)
	require.NoError(t, err)
	require.Len(t, all, maxFailures)
	require.Equal(t, "1", all[0].Output)
}

func TestSystemShell_KeepsOnlyEndOfOutputInMemory(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	out, err := systemShell{}.Run(ctx, `head -c 64M /dev/zero; echo end
		until [ "$(stat -L -c %b /proc/$$/fd/1)" -lt 16384 ]; do sleep 0.01; done`) // 8 MiB
	require.NoError(t, err)
	require.True(t, strings.HasSuffix(out, "end\n"))
}
