package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/internal/systemtest"
)

// event is a line of `go test -json`: see `go doc test2json` and `go help buildjson`.
type event struct {
	Action     string
	Package    string
	ImportPath string // replaces Package in build events
	Test       string
	Output     string
	Elapsed    float64 // seconds
}

// testID identifies a test or subtest, or a whole package if name is empty.
type testID struct{ pkg, name string }

func (id testID) String() string { return strings.TrimSpace(id.pkg + " " + id.name) }

func (id testID) topLevel() testID {
	name, _, _ := strings.Cut(id.name, "/")
	return testID{id.pkg, name}
}

func sortedIDs[V any](m map[testID]V) []testID {
	return slices.SortedFunc(maps.Keys(m), func(a, b testID) int { return cmp.Compare(a.String(), b.String()) })
}

type failure struct {
	id     testID
	output string
}

// results accumulates events. It counts top-level tests, each once, however many runs include it.
type results struct {
	progress io.Writer
	verdicts io.Writer
	running  map[testID][]byte  // the output so far
	passed   map[testID]float64 // the duration in seconds
	queued   map[testID]float64 // the seconds for which a test and its subtests waited for the scheduler
	longest  map[testID]float64 // the longest duration of a top-level test and its subtests, in seconds
	deferred map[testID]string  // the reason
	failures []failure
}

func newResults(progress io.Writer) *results {
	return &results{
		progress: progress, verdicts: io.Discard, running: map[testID][]byte{}, deferred: map[testID]string{},
		passed: map[testID]float64{}, queued: map[testID]float64{}, longest: map[testID]float64{},
	}
}

var (
	// framing matches the lines that `go test -v` adds to a test's own output.
	framing = regexp.MustCompile(`^(=== [A-Z]+ |\s*--- (PASS|FAIL|SKIP): |(PASS|FAIL)\n)`)
	// packageResult matches the line that ends a package's output.
	packageResult = regexp.MustCompile(`^(ok  |FAIL)\t`)
	deferral      = regexp.MustCompile(regexp.QuoteMeta(systemtest.Marker) + `(.*)`)
	// queueTime matches a scenario's wait for the scheduler (e2e/site/scheduler_test.go).
	queueTime = regexp.MustCompile(` was queued for (\d+) s\n`)
)

func (r *results) read(in io.Reader) error {
	decoder := json.NewDecoder(in)
	for {
		var e event
		if err := decoder.Decode(&e); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("read the output of go test -json: %w", err)
		}
		r.add(e)
	}
}

func (r *results) add(e event) {
	id := testID{cmp.Or(e.Package, e.ImportPath), e.Test}
	switch e.Action {
	case "run":
		r.running[id] = nil
		delete(r.deferred, id)
		delete(r.queued, id)
		delete(r.longest, id)
	case "output", "build-output":
		if id.name == "" && packageResult.MatchString(e.Output) {
			fmt.Fprint(r.progress, e.Output)
		} else if !framing.MatchString(e.Output) {
			r.running[id] = append(r.running[id], e.Output...)
		}
	case "pass":
		r.pass(id, r.finish(id), e.Elapsed)
	case "skip":
		r.skip(id, r.finish(id))
	case "fail", "build-fail":
		if id.name == "" {
			r.failUnfinished(id.pkg)
		}
		r.fail(id, r.finish(id))
	}
}

// finish returns the output of a test that has ended.
func (r *results) finish(id testID) string {
	defer delete(r.running, id)
	return string(r.running[id])
}

func (r *results) pass(id testID, output string, seconds float64) {
	if id.name == "" {
		return
	}
	for _, match := range queueTime.FindAllStringSubmatch(output, -1) {
		queued, _ := strconv.ParseFloat(match[1], 64) // only digits match
		r.queued[id] += queued
	}
	// The time that Go reports for a test includes its sequential subtests, but not its parallel ones.
	top := id.topLevel()
	r.longest[top] = max(r.longest[top], seconds-r.queued[id])
	if id != top {
		r.queued[top] += r.queued[id]
		return
	}
	if _, hasDeferredSubtest := r.deferred[id]; hasDeferredSubtest {
		return
	}
	r.passed[id] = r.longest[id]
	if !r.hasFailed(id) { // Go passes a test whose subtest was skipped
		fmt.Fprintf(r.verdicts, "ok %s %.0f\n", id.name, r.passed[id])
	}
}

func (r *results) skip(id testID, output string) {
	if id.name == "" { // a package without tests
		return
	}
	if match := deferral.FindStringSubmatch(output); match != nil {
		r.deferred[id.topLevel()] = match[1]
		return
	}
	r.fail(id, output+"    A test must not skip itself. See internal/systemtest.\n")
}

func (r *results) fail(id testID, output string) {
	if id.name != "" && !r.hasFailed(id.topLevel()) {
		fmt.Fprintln(r.verdicts, "FAIL", id.topLevel().name)
	}
	r.failures = append(r.failures, failure{id, output})
	if output != "" {
		fmt.Fprintf(r.progress, "--- FAIL: %s\n%s", id, output)
	}
}

// hasFailed reports whether a top-level test or one of its subtests has failed.
func (r *results) hasFailed(top testID) bool {
	return slices.ContainsFunc(r.failures, func(f failure) bool { return f.id.topLevel() == top })
}

// failUnfinished fails the tests that a crash or timeout interrupted. One of them has the panic in its output.
func (r *results) failUnfinished(pkg string) {
	for _, id := range sortedIDs(r.running) {
		if id.pkg == pkg && id.name != "" {
			r.fail(id, r.finish(id)+"    The test did not finish.\n")
		}
	}
}

func (r *results) failDeferred() {
	for _, id := range sortedIDs(r.deferred) {
		r.fail(id, "    The test was deferred, and never ran.\n")
	}
	clear(r.deferred)
}
