package main

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

// test returns the events of a test in the package p, or of the package if name is empty.
func test(name, action, output string, subtests ...event) []event {
	events := append([]event{{Action: "run", Package: "p", Test: name}}, subtests...)
	for line := range strings.Lines(output) {
		events = append(events, event{Action: "output", Package: "p", Test: name, Output: line})
	}
	return append(events, event{Action: action, Package: "p", Test: name, Elapsed: 30})
}

func report(t *testing.T, command string, tests ...[]event) (string, error) {
	t.Helper()
	var in, out bytes.Buffer
	for _, e := range slices.Concat(tests...) {
		require.NoError(t, json.NewEncoder(&in).Encode(e))
	}
	err := run([]string{command}, &in, &out)
	return out.String(), err
}

var (
	passing  = test("TestA", "pass", "a log line\n")
	deferred = test("TestB", "pass", "", test("TestB/mount", "skip", systemtest.Marker+"needs root\n")...)
)

func TestFollow_PrintsOneLineForPassingPackage(t *testing.T) {
	out, err := report(t, "follow", passing, deferred, test("", "pass", "PASS\nok  \tp\t0.1s\n"))
	require.NoError(t, err)
	require.Equal(t, "ok  \tp\t0.1s\n", out)
}

func TestVerdicts_PrintsOneLineForEachTopLevelTest(t *testing.T) {
	queuedSubtest := test("TestC/site", "pass", "TestC/site was queued for 18 s\n")
	parallel := test("TestD", "pass", "", test("TestD/site", "pass", "")...)
	parallel[len(parallel)-1].Elapsed = 0
	out, err := report(t, "verdicts", passing, deferred, test("TestC", "pass", "", queuedSubtest...), parallel,
		test("TestE", "fail", "", test("TestE/site", "fail", "")...),
		test("TestF", "pass", "", test("TestF/site", "skip", "")...), test("", "fail", ""))
	require.NoError(t, err)
	require.Equal(t, "ok TestA 30\nok TestC 12\nok TestD 30\nFAIL TestE\nFAIL TestF\n", out)
}

func TestSummary_TracksDeferredTestUntilItRuns(t *testing.T) {
	out, err := report(t, "summary", passing, deferred)
	require.NoError(t, err)
	require.Contains(t, out, "1 passed, 0 failed\nLeft to `make test-system`: 1 tests (1 need root).\n")

	out, err = report(t, "deferred", passing, deferred)
	require.NoError(t, err)
	require.Equal(t, "p TestB\n", out)

	_, err = report(t, "summary-complete", passing, deferred)
	require.ErrorIs(t, err, errFailed)

	out, err = report(t, "summary-complete", passing, deferred, passing, test("TestB", "pass", "TestB was queued for 18 s\n"))
	require.NoError(t, err)
	require.Contains(t, out, "12.0 s  TestB\n\n2 passed, 0 failed\n")
}

func TestSummary_RepeatsCauseOfFailure(t *testing.T) {
	logs := strings.Repeat("a log line\n", 100)
	packageFailed := test("", "fail", "FAIL\nFAIL\tp\t0.1s\n")
	for name, events := range map[string][]event{
		"assertion":       slices.Concat(test("TestB", "fail", logs+"\tError Trace: the cause\n"+logs), packageFailed),
		"fatal":           test("TestB", "fail", logs+"the cause\n"),
		"subtest":         test("TestB", "fail", "", test("TestB/c", "fail", "the cause\n")...),
		"skipped subtest": test("TestB", "pass", "", test("TestB/c", "skip", "the cause\n")...),
		"later pass":      slices.Concat(test("TestB", "fail", "the cause\n"), test("TestB", "pass", "")),
		"timeout":         slices.Concat(test("TestB", "cont", "panic: the cause\n"+logs), packageFailed),
		"TestMain":        test("", "fail", "the cause\n"),
		"build":           {{Action: "build-output", ImportPath: "q", Output: "the cause\n"}, {Action: "build-fail", ImportPath: "q"}},
	} {
		t.Run(name, func(t *testing.T) {
			out, err := report(t, "summary", passing, events)
			require.ErrorIs(t, err, errFailed)
			require.Contains(t, out, "the cause")
			require.Contains(t, out, "1 passed, 1 failed")
			require.Less(t, strings.Count(out, "\n"), 2*messageLines)
		})
	}
}

func TestSummary_FailsWithoutTests(t *testing.T) {
	_, err := report(t, "summary")
	require.ErrorIs(t, err, errFailed)
}
