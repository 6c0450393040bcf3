package main

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/testcache"
)

func TestBatch_ReportsEveryTestOutcome(t *testing.T) {
	testcache.DependOn(t, "testdata/sample")
	run := func(timeout time.Duration, tests ...string) (rows []string) {
		for _, r := range (batch{"./testdata/sample", timeout, tests}).run(nil, io.Discard, io.Discard) {
			rows = append(rows, r.name+" | "+string(r.outcome)+" | "+strings.TrimSuffix(r.failure, " [recovered, repanicked]"))
		}
		return rows
	}
	require.Equal(t, []string{
		"TestPass | pass | ",
		"TestSubtests | FAIL | a subtest failed",
		"TestSubtests/Gap | known gap | ",
		"TestSubtests/ClosedGap | FAIL | not in time: the cause",
		"TestSubtests/Error | FAIL | Received unexpected error: disk full",
		"TestFatal | FAIL | no lab",
		"TestSkip | FAIL | skipped",
		"TestRenamed | FAIL | did not run: no such test, or the process exited early",
	}, run(time.Minute, "TestPass", "TestSubtests", "TestFatal", "TestSkip", "TestRenamed"))
	require.Equal(t, []string{
		"TestPanic | FAIL | panic: boom",
		"TestHang | FAIL | did not run: panic: boom",
	}, run(time.Minute, "TestPanic", "TestHang"))

	timedOut := run(100*time.Millisecond, "TestHang")
	require.Len(t, timedOut, 1)
	require.Regexp(t, `^TestHang \| FAIL \| .*panic: test timed out`, timedOut[0])
}

func TestCollector_FailsWhenOnlyTheProcessFails(t *testing.T) {
	c := newCollector([]string{"TestPass"})
	c.read(strings.NewReader(`{"Action":"pass","Test":"TestPass","Elapsed":2}`), io.Discard, io.Discard)
	require.Equal(t, []result{
		{name: "TestPass", outcome: passed, duration: 2 * time.Second},
		{name: "go test", outcome: failed, failure: "exit status 1"},
	}, c.finish(errors.New("exit status 1")))
}

func TestSelectTests_DropsEmptyBatches(t *testing.T) {
	all := []batch{{pkg: "a", tests: []string{"TestOne", "TestTwo"}}, {pkg: "b", tests: []string{"TestThree"}}}
	require.Equal(t, []batch{{pkg: "a", tests: []string{"TestTwo"}}}, selectTests(all, regexp.MustCompile("Two")))
	require.Equal(t, all, selectTests(all, regexp.MustCompile("")))
}

func TestBatch_UpgradesFromAnOlderReleaseOnARealK3s(t *testing.T) {
	t.Chdir(t.TempDir())
	require.NoError(t, os.Mkdir("e2e", 0o755))
	require.NoError(t, os.WriteFile("e2e/download-k3s", []byte("#!/bin/sh\necho /$K3S_VERSION/k3s\n"), 0o755))
	t.Setenv("K3S_BIN", "/tested/k3s")
	t.Setenv("K3S_NEXT_BIN", "")
	upgrade := batch{tests: []string{upgradeTest}}

	variables, err := upgrade.variables(environment{k3s: "k3s version v1.36.3+k3s1 (abcdef12)"})
	require.NoError(t, err)
	require.Equal(t, []string{"K3S_BIN=/" + olderRelease + "/k3s", "K3S_NEXT_BIN=/tested/k3s"}, variables)
	variables, err = upgrade.variables(environment{k3s: "k3s version v1.36.3+k3s1 (k3slab)"})
	require.NoError(t, err)
	require.Empty(t, variables)
}

// This test detects a renamed scenario immediately, rather than hours into a run on a real K3s.
func TestBatches_NameExistingTests(t *testing.T) {
	for _, b := range append(slices.Clone(longScenarios), conformance) {
		files, err := filepath.Glob(filepath.Join("../..", b.pkg, "*_test.go"))
		require.NoError(t, err)
		var source strings.Builder
		for _, file := range files {
			content, err := os.ReadFile(file)
			require.NoError(t, err)
			source.Write(content)
		}
		for _, name := range b.tests {
			require.True(t, strings.Contains(source.String(), "\nfunc "+name+"("), "%s has no %s", b.pkg, name)
		}
	}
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
		"\n1 passed, 1 failed, 1 known gaps of the fake K3s.\n",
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
		"with --token=correct-horse-battery":                      "with --[redacted]",
		"echo " + strings.Repeat("a1", 16) + " | restore":         "echo [redacted] | restore",
		"open /var/lib/rancher/k3s/server/tls/server-ca.crt":      "open /var/lib/rancher/k3s/server/tls/server-ca.crt",
		"token CA hash does not match":                            "token CA hash does not match",
	} {
		require.Equal(t, want, redact(text))
	}
}
