package lab

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// TB is the subset of testing.TB that [NewForTest] uses. This package is linked into muster, which must not import
// package testing.
type TB interface {
	Helper()
	Cleanup(func())
	Failed() bool
	Logf(format string, args ...any)
	Fatalf(format string, args ...any)
	TempDir() string
}

// NewForTest starts a lab that is taken down when the test finishes. Options.Dir defaults to the test's temporary
// directory. If the test fails, the tail of every log is written to the test log.
func NewForTest(ctx context.Context, t TB, opts Options) *Lab {
	t.Helper()
	if opts.Dir == "" {
		opts.Dir = filepath.Join(t.TempDir(), "lab")
	}
	l, err := New(opts)
	if err != nil {
		t.Fatalf("lab: %v", err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			l.logTails(t)
		}
		// The test's context is already canceled.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), downTimeout)
		defer cancel()
		if err := l.Down(ctx); err != nil {
			t.Fatalf("%v", err)
		}
	})
	if err := l.Up(ctx); err != nil {
		t.Fatalf("%v", err)
	}
	return l
}

// downTimeout limits the teardown of a test's lab.
const downTimeout = time.Minute

// tailLines is the number of lines of each log that a failed test prints.
const tailLines = 40

func (l *Lab) logTails(t TB) {
	// The patterns are constant, so Glob cannot fail.
	logs, _ := filepath.Glob(filepath.Join(l.dir, "log", "*.log"))
	k3s, _ := filepath.Glob(filepath.Join(l.dir, "nodes", "*", "var-log", "k3s.log"))
	for _, path := range append(k3s, logs...) {
		raw, err := os.ReadFile(path)
		if err != nil || len(raw) == 0 {
			continue
		}
		lines := strings.Split(strings.TrimRight(string(raw), "\n"), "\n")
		name, _ := filepath.Rel(l.dir, path)
		t.Logf("%s:\n%s", name, strings.Join(lines[max(0, len(lines)-tailLines):], "\n"))
	}
}
