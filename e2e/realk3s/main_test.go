package main

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/internal/testcache"
)

func newSampleRunner(t *testing.T) runner {
	testcache.DependOn(t, "testdata/sample")
	return runner{
		timeout: time.Minute, reportFile: filepath.Join(t.TempDir(), "report.md"), log: io.Discard, progress: io.Discard,
	}
}

// runSamples runs tests of testdata/sample, and returns the results as text.
func runSamples(ctx context.Context, t *testing.T, r runner, names ...string) (rows []string) {
	var tests []test
	for _, name := range names {
		tests = append(tests, test{"./testdata/sample", name})
	}
	results, err := r.runAll(ctx, tests)
	require.NoError(t, err)
	for _, r := range results {
		failure := strings.TrimSuffix(r.failure, " [recovered, repanicked]")
		rows = append(rows, r.name+" | "+string(r.outcome)+" | "+failure)
	}
	return rows
}

func readFile(t *testing.T, path string) string {
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(content)
}

func TestRunner_ReportsEveryTestOutcome(t *testing.T) {
	systemtest.Slow(t)
	r := newSampleRunner(t)
	require.Equal(t, []string{
		"TestSubtests | FAIL | a subtest failed",
		"TestSubtests/Gap | known gap | ",
		"TestSubtests/ClosedGap | FAIL | not in time: the cause",
		"TestSubtests/Error | FAIL | Received unexpected error: disk full",
		"TestSubtests/Fatal | FAIL | no lab",
		"TestSubtests/Skip | FAIL | skipped",
		"TestRenamed | FAIL | did not run: no such test, or the process exited early",
		"TestPanic | FAIL | panic: boom",
		"TestPass | pass | ",
	}, runSamples(t.Context(), t, r, "TestSubtests", "TestRenamed", "TestPanic", "TestPass"))
	require.Regexp(t, `(?s)### TestSubtests/Error\n.*joined with \[redacted\]\n`, readFile(t, r.reportFile))
}

func TestRunner_ReportsTimeout(t *testing.T) {
	r := newSampleRunner(t)
	r.timeout = 100 * time.Millisecond
	runSamples(t.Context(), t, r, "TestHang")
	require.Regexp(t, `\| TestHang \| FAIL \| .*panic: test timed out`, readFile(t, r.reportFile))
}

// logWatcher calls its function with each write.
type logWatcher func(text string)

func (w logWatcher) Write(text []byte) (int, error) {
	w(string(text))
	return len(text), nil
}

func TestRunner_HasReportWhileRunningAndAfterInterruption(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	r := newSampleRunner(t)
	var whileRunning string
	r.log = logWatcher(func(text string) {
		if strings.HasPrefix(text, "=== RUN   TestHang") {
			whileRunning = readFile(t, r.reportFile)
			interrupt()
		}
	})
	require.Equal(t, []string{
		"TestPass | pass | ",
		"TestHang | FAIL | did not finish: the run was interrupted",
		"TestPanic | not run | ",
	}, runSamples(ctx, t, r, "TestPass", "TestHang", "TestPanic"))
	require.Contains(t, whileRunning, "1 passed, 1 failed, 1 not run")
	require.Contains(t, readFile(t, r.reportFile), "the run was interrupted")
}

func TestCollector_FailsWhenOnlyTheProcessFails(t *testing.T) {
	c := newCollector("TestPass")
	c.read(strings.NewReader(`{"Action":"pass","Test":"TestPass","Elapsed":2}`), io.Discard, io.Discard)
	require.Equal(t, []result{
		{name: "TestPass", outcome: passed, duration: 2 * time.Second},
		{name: "go test", outcome: failed, failure: "exit status 1"},
	}, c.finish(errors.New("exit status 1")))
}

func TestVariables_UpgradeFromAnOlderReleaseOnARealK3s(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.Mkdir("hack", 0o755))
	require.NoError(t, os.WriteFile("hack/download-k3s", []byte("#!/bin/sh\necho /$K3S_VERSION/k3s\n"), 0o755))
	t.Setenv("K3S_BIN", "/tested/k3s")
	t.Setenv("K3S_NEXT_BIN", "")
	upgrade := test{name: upgradeTest}

	variables, err := upgrade.variables(t.Context(), environment{k3s: "k3s version v1.36.3+k3s1 (abcdef12)"})
	require.NoError(t, err)
	require.Equal(t, []string{"K3S_BIN=/" + olderRelease + "/k3s", "K3S_NEXT_BIN=/tested/k3s"}, variables)
	variables, err = upgrade.variables(t.Context(), environment{k3s: "k3s version v1.36.3+k3s1 (k3slab)"})
	require.NoError(t, err)
	require.Empty(t, variables)
}

func TestEnvironment_IdentifiesTheFakeAndMissingImages(t *testing.T) {
	const fake, noImages = "the fake K3s", "none: every check that needs a pod fails"
	release := environment{k3s: "k3s version v1.36.3+k3s1 (abcdef12)"}
	require.NotContains(t, release.markdown(), fake)
	require.Contains(t, release.markdown(), noImages)
	release.archives = []string{"k3s-airgap-images-pod.tar"}
	require.NotContains(t, release.markdown(), noImages)
	require.Contains(t, environment{k3s: "k3s version v1.36.3+k3s1 (k3slab)"}.markdown(), fake)
}

func TestResultTable_EscapesAndRedacts(t *testing.T) {
	require.Equal(t, "| Check | Result | Duration | Failure |\n|---|---|---|---|\n"+
		"| TestA | pass | 1m2s |  |\n"+
		"| ↳ Gap | known gap | 0s |  |\n"+
		"| TestB | FAIL | 0s | `'a \\| b' rejected [redacted]` |\n"+
		"\n1 passed, 1 failed, 0 not run, 1 known gaps of the fake K3s.\n",
		resultTable([]result{
			{name: "TestA", outcome: passed, duration: 61700 * time.Millisecond},
			{name: "TestA/Gap", outcome: knownGap},
			{name: "TestB", outcome: failed, failure: "`a | b` rejected muster1-abc"},
		}))
}

func TestRedact_HidesSecretsAndKeepsPaths(t *testing.T) {
	for text, want := range map[string]string{
		"bad K10" + strings.Repeat("ab", 32) + "::server:pw here": "bad [redacted] here",
		"created abc123.0123456789abcdef":                         "created [redacted]",
		"http://k3s:horse@10.0.0.1:2379":                          "http://[redacted]10.0.0.1:2379",
		"key -----BEGIN EC PRIVATE KEY----- MHc":                  "key [redacted]",
		"-----BEGIN KEY-----\nMHc\n-----END KEY-----\nnext":       "[redacted]\nnext",
		"with --token=correct-horse-battery":                      "with --[redacted]",
		"echo " + strings.Repeat("a1", 16) + " | restore":         "echo [redacted] | restore",
		"open /var/lib/rancher/k3s/server/tls/server-ca.crt":      "open /var/lib/rancher/k3s/server/tls/server-ca.crt",
		"token CA hash does not match":                            "token CA hash does not match",
	} {
		require.Equal(t, want, redact(text))
	}
}
