// Package systemtest marks the tests that `make test` defers to `make test-system`, and isolates tests from their host
// and from each other.
//
// Only the -short flag decides, never the host: a marked test fails without what it needs, so it cannot go unnoticed.
// Mark the fixture that has the requirement, if there is one. Any other skip fails both targets (hack/testreport).
package systemtest

import (
	"flag"
	"testing"
)

// Marker precedes the reason in the output of a deferred test.
const Marker = "deferred to make test-system: "

// Needs defers a test that needs "root", or a program that is not part of every Linux system.
func Needs(t testing.TB, requirement string) {
	t.Helper()
	if testing.Short() {
		t.Skip(Marker + "needs " + requirement)
	}
}

// Slow defers a test that computes for several seconds, or waits for much longer.
func Slow(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip(Marker + "slow")
	}
}

// RaiseParallelism runs 16 parallel tests at a time, however few cores there are. Call it from TestMain, before the
// flags are parsed, if a package's tests mostly wait for timers. -parallel still overrides it.
//
// It does nothing with the race detector, which makes such tests compete for one thread until their connections time out.
func RaiseParallelism() {
	if hasRaceDetector {
		return
	}
	if err := flag.Set("test.parallel", "16"); err != nil {
		panic(err)
	}
}
