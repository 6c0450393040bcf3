package steps

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twpayne/go-vfs/v5"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/systemtest"
)

// recordingShell is a Shell that records commands. Those that contain "fail" return an error.
type recordingShell struct {
	mu    sync.Mutex
	lines []string
}

func (r *recordingShell) Run(_ context.Context, line string) (string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lines = append(r.lines, line)
	if strings.Contains(line, "fail") {
		return "", errors.New("exit status 1")
	}
	return "", nil
}

// parseStages returns a configuration with only these stages.
func parseStages(t *testing.T, stages string) stagespec.Stages {
	t.Helper()
	var r tree.Report
	root := tree.Read("c.yaml", []byte("stages:\n"+stages), &r)
	require.NoError(t, r.Err())
	return stagespec.Stages{Root: root}
}

func TestRunStage_RunsBeforeAndAfterPhases(t *testing.T) {
	c := parseStages(t, `
  boot.after: [{commands: [four]}]
  boot: [{name: b, after: [{name: "<STDIN>.a"}], commands: [three]}, {name: a, after: [{name: init}], commands: [two]}]
  boot.before: [{commands: [one]}]
  network: [{commands: [never]}]
`)
	shell := &recordingShell{}
	require.NoError(t, Runner{Shell: shell, Log: slog.New(slog.DiscardHandler)}.RunStage(t.Context(), "boot", c))
	require.Equal(t, []string{"one", "two", "three", "four"}, shell.lines)
	require.NoError(t, Runner{Shell: shell}.RunStage(t.Context(), "absent", c))
	require.NoError(t, Runner{Shell: shell}.RunStage(t.Context(), "boot", stagespec.Stages{}))
}

func TestEnsureDirs_KeepsExistingMode(t *testing.T) {
	dir := t.TempDir()
	old := filepath.Join(dir, "old")
	require.NoError(t, os.Mkdir(old, 0o750))
	c := parseStages(t, fmt.Sprintf(`
  boot:
  - directories:
    - {path: %[1]s/old}
    - {path: %[1]s/new/below, owner: %[2]d, group: %[3]d}
    - {path: %[1]s/shared, owner: %[2]d, group: %[3]d, permissions: 01777}
`, dir, os.Getuid(), os.Getgid()))
	require.NoError(t, Runner{Log: slog.New(slog.DiscardHandler)}.RunStage(t.Context(), "boot", c))
	for name, want := range map[string]os.FileMode{
		"old": 0o750, "new": 0o755, "new/below": 0o755, "shared": 0o777 | os.ModeSticky,
	} {
		info, err := os.Stat(filepath.Join(dir, name))
		require.NoError(t, err)
		require.Equal(t, want, info.Mode()&^os.ModeDir, name)
	}
}

func TestRunStage_OrdersStepsByAfterField(t *testing.T) {
	c := parseStages(t, `
  boot:
  - {name: d, after: [{name: /oem/90_custom.yaml.c}, {name: nowhere.x}], commands: [four]}
  - {name: c, after: [{name: mycfg.b}], commands: [three]}
  - {name: b, after: [{name: c}], commands: [two]}
  - {commands: [five]}
  - {commands: [six]}
`)
	shell := &recordingShell{}
	require.NoError(t, Runner{Shell: shell}.RunStage(t.Context(), "boot", c))
	require.Equal(t, []string{"two", "three", "four", "five", "six"}, shell.lines)
}

func TestRunStage_SkipsCompletedSteps(t *testing.T) {
	before := parseStages(t, `
  boot: [{name: a, commands: [one]}]
`)
	now := parseStages(t, `
  boot: [{name: a, commands: [one]}, {name: a, commands: [two]}]
  boot.after: [{name: a, commands: [one]}]
`)
	shell := &recordingShell{}
	require.NoError(t, Runner{Shell: shell, Completed: &before}.RunStage(t.Context(), "boot", now))
	require.Equal(t, []string{"two", "one"}, shell.lines)
}

func TestRunStage_ReportsFailedStepAndContinues(t *testing.T) {
	c := parseStages(t, `
  boot.before: [{name: first, commands: [fail --password hunter2, more]}]
  boot: [{name: second, commands: [fail]}, {name: conditional, if: fail, commands: [never]}, {name: last, commands: [ok]}]
`)
	shell := &recordingShell{}
	err := Runner{Shell: shell, Log: slog.New(slog.DiscardHandler)}.RunStage(t.Context(), "boot", c)
	require.ErrorContains(t, err, `run stage "boot.before": step "first": `)
	require.ErrorContains(t, err, `run stage "boot": step "second": `)
	require.NotContains(t, err.Error(), "hunter2")
	require.NotContains(t, err.Error(), "conditional")
	require.Contains(t, shell.lines, "more")
	require.Contains(t, shell.lines, "ok")
	require.NotContains(t, shell.lines, "never")
}

func TestRunStage_ReportsEachErrorOnOneLine(t *testing.T) {
	for name, step := range map[string]string{
		"files":       `files: [{path: /a, content: x}, {path: /b, content: x}]`,
		"directories": `directories: [{path: /a}, {path: /b}]`,
	} {
		t.Run(name, func(t *testing.T) {
			files := vfs.NewReadOnlyFS(vfs.NewPathFS(vfs.OSFS, t.TempDir()))
			err := Runner{FS: files}.RunStage(t.Context(), "boot", parseStages(t, "  boot: [{"+step+"}]"))
			require.Error(t, err)
			require.Regexp(t, `^run stage "boot": \w+ /a: operation not permitted\n\w+ /b: `, err.Error())
		})
	}
}

func TestSystemShell_DoesNotWaitForBackgroundProcess(t *testing.T) {
	out, err := systemShell{}.Run(t.Context(), "echo here; sleep 10 &")
	require.NoError(t, err)
	require.Equal(t, "here\n", out)
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(50*time.Millisecond, cancel)
	_, err = systemShell{}.Run(ctx, "sleep 600 | cat")
	require.Error(t, err)
}

func TestRunStage_WritesFilesAndRunsCommands(t *testing.T) {
	systemtest.Needs(t, "root")
	dir := t.TempDir()
	c := parseStages(t, `
  boot:
  - name: files
    files: [{path: `+dir+`/a, content: hello, permissions: 0o600}]
  - name: commands
    commands: [cp `+dir+`/a `+dir+`/b]
`)
	require.NoError(t, Runner{}.RunStage(t.Context(), "boot", c))
	data, err := os.ReadFile(filepath.Join(dir, "b"))
	require.NoError(t, err)
	require.Equal(t, "hello", string(data))
	info, err := os.Stat(filepath.Join(dir, "a"))
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode())
}

func TestRunStage_StopsWhenCancelled(t *testing.T) {
	c := parseStages(t, "  boot: [{name: one, commands: [x]}]\n")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	shell := &recordingShell{}
	require.ErrorIs(t, Runner{Shell: shell}.RunStage(ctx, "boot", c), context.Canceled)
	require.Empty(t, shell.lines)
}
