//go:build linux

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/internal/testcache"
)

// TestMain lets hack/test-queue run this binary as testreport.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "testreport" {
		main()
		return
	}
	m.Run()
}

// fakeGo has the tests TestA, TestB and TestC, and appends those that it runs to $RAN. The test in $FAIL fails, or the
// package. During the one in $INTERRUPT, which must not be the first, the user presses Ctrl-C.
const fakeGo = `#!/usr/bin/env bash
case $* in
build*) mkdir -p build/tools && ln -sf "$SELF" build/tools/testreport; exit ;;
*-list*) printf 'TestA\nTestB\nTestC\nok\tp\n'; exit ;;
esac
pattern=${*: -2:1}
for name in TestA TestB TestC; do
	[[ $name =~ $pattern ]] || continue
	if [ $name = "${INTERRUPT:-}" ]; then
		until grep -q . build/test-queue/*/verdicts.txt; do sleep 0.01; done
		kill -INT 0
	fi
	echo $name >>"$RAN"
	[ $name = "${FAIL:-}" ] && action=fail || action=pass
	printf '{"Action": "%s", "Package": "p", "Test": "%s"}\n' run $name $action $name
done
[ "${FAIL:-}" != package ]
`

// checkout is a repository with hack/test-queue.
type checkout struct {
	t   *testing.T
	dir string
}

func newCheckout(t *testing.T) checkout {
	systemtest.Needs(t, "git")
	testcache.DependOn(t, "../test-queue")
	script, err := os.ReadFile("../test-queue")
	require.NoError(t, err)
	c := checkout{t, t.TempDir()}
	c.write("hack/test-queue", string(script))
	c.write("go", fakeGo)
	c.write(".gitignore", "build\n")
	c.write("e2e/durations/durations.txt", "TestA 100\nTestB 400\n")
	out, err := exec.CommandContext(t.Context(), "git", "init", c.dir).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return c
}

func (c checkout) write(name, text string) {
	path := filepath.Join(c.dir, name)
	require.NoError(c.t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(c.t, os.WriteFile(path, []byte(text), 0o755))
}

// runQueue requires an exit code and the tests that run, and returns the output.
func (c checkout) runQueue(code int, tests string, env ...string) string {
	c.t.Helper()
	self, err := os.Executable()
	require.NoError(c.t, err)
	ran := filepath.Join(c.t.TempDir(), "ran")
	require.NoError(c.t, os.WriteFile(ran, nil, 0o600))
	// A background job inherits SIGINT as ignored, and a shell cannot trap it then.
	cmd := exec.CommandContext(c.t.Context(), "env", "--default-signal=INT", "bash", filepath.Join(c.dir, "hack/test-queue"), "./p")
	cmd.Env = slices.Concat([]string{"PATH=" + os.Getenv("PATH"), "GO=./go", "SELF=" + self, "RAN=" + ran}, env)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, _ := cmd.CombinedOutput()
	require.Equal(c.t, code, cmd.ProcessState.ExitCode(), "%s", out)
	names, err := os.ReadFile(ran)
	require.NoError(c.t, err)
	require.Equal(c.t, tests, strings.Join(strings.Fields(string(names)), " "), "%s", out)
	return string(out)
}

func TestQueue_ContinuesInterruptedRunOfUnchangedCode(t *testing.T) {
	c := newCheckout(t)
	require.Contains(t, c.runQueue(130, "TestA", "INTERRUPT=TestB"), "with these tests:\n  TestB\n  TestC\n")
	require.Contains(t, c.runQueue(0, "TestB TestC"), "2 of 3 tests remain")
	c.runQueue(0, "")
	c.write("new.go", "package p")
	c.runQueue(0, "TestA TestB TestC")
}

func TestQueue_FailsEvenIfFailedTestPassesAgain(t *testing.T) {
	c := newCheckout(t)
	c.runQueue(1, "TestA TestB TestC", "FAIL=TestB")
	require.Contains(t, c.runQueue(1, "TestB"), "have failed on this code:\n  TestB\n")
}

func TestQueue_BeginsAgainAfterPackageHasFailed(t *testing.T) {
	c := newCheckout(t)
	c.runQueue(1, "TestA TestB TestC", "FAIL=package")
	c.runQueue(0, "TestA TestB TestC")
}

func TestQueue_FailsIfItCannotIdentifyTheCode(t *testing.T) {
	newCheckout(t).runQueue(128, "", "GIT_DIR=/nonexistent")
}

func TestQueue_SplitsTestsIntoShardsOfEqualDuration(t *testing.T) {
	c := newCheckout(t)
	c.runQueue(0, "TestB", "SHARD=1/2")
	c.runQueue(0, "TestA TestC", "SHARD=2/2")
	c.runQueue(2, "", "SHARD=3/2")
	c.runQueue(2, "", "SKIP=^Test")
}
