package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
)

const (
	slowestTests = 10
	messageLines = 20
)

func (r *results) printSlowest(out io.Writer) {
	ids := sortedIDs(r.passed)
	slices.SortStableFunc(ids, func(a, b testID) int { return cmp.Compare(r.passed[b], r.passed[a]) })
	fmt.Fprintln(out, "\nSlowest tests:")
	for _, id := range ids[:min(len(ids), slowestTests)] {
		fmt.Fprintf(out, "%8.1f s  %s\n", r.passed[id], id.name)
	}
}

// printSummary prints the failures and the totals. It returns errFailed unless tests ran and all of them passed.
func (r *results) printSummary(out io.Writer) error {
	failed := map[testID]bool{}
	failedPackages := map[string]bool{}
	for _, f := range r.failures {
		// A parent fails with its subtest, and a package with its test.
		isConsequence := failed[f.id] || (f.id.name == "" && failedPackages[f.id.pkg])
		if !isConsequence || f.output != "" {
			fmt.Fprintf(out, "\n--- FAIL: %s\n%s", f.id, message(f.output))
		}
		if !isConsequence {
			failed[f.id.topLevel()] = true
		}
		failedPackages[f.id.pkg] = true
		delete(r.passed, f.id.topLevel())
	}
	fmt.Fprintf(out, "\n%d passed, %d failed\n", len(r.passed), len(failed))
	if len(r.deferred) > 0 {
		fmt.Fprintf(out, "Left to `make test-system`: %d tests (%s).\n", len(r.deferred), r.countReasons())
		fmt.Fprintln(out, "It also runs the linters, the race detector, and the lab and systemd scenarios.")
	}
	if len(failed) > 0 || len(r.passed) == 0 {
		return errFailed
	}
	return nil
}

// countReasons says how many tests were deferred for each kind of reason.
func (r *results) countReasons() string {
	counts := map[string]int{}
	for _, reason := range r.deferred {
		switch reason {
		case "slow":
			counts["are slow"]++
		case "needs root":
			counts["need root"]++
		default:
			counts["need other programs"]++
		}
	}
	var parts []string
	for _, kind := range slices.Backward(slices.Sorted(maps.Keys(counts))) {
		parts = append(parts, fmt.Sprint(counts[kind], " ", kind))
	}
	return strings.Join(parts, ", ")
}

// messageStart matches the first line of a failure from testify, rapid, the runtime or the race detector.
var messageStart = regexp.MustCompile(`^\s+Error Trace:|\[rapid\] (failed|panic)|^(panic|fatal error): |^WARNING: DATA RACE`)

// message returns the part of a test's output that says why it failed. Go does not distinguish errors from logs, so
// that is the end unless a line is recognised.
func message(output string) string {
	lines := slices.Collect(strings.Lines(output))
	start := slices.IndexFunc(lines, messageStart.MatchString)
	if start < 0 {
		start = max(0, len(lines)-messageLines)
	}
	return strings.Join(lines[start:min(len(lines), start+messageLines)], "")
}
