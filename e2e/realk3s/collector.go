package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"
)

type outcome string

const (
	passed outcome = "pass"
	failed outcome = "FAIL"
	notRun outcome = "not run"
	// knownGap is a conformance check that confirmed that the fake K3s lacks the behaviour.
	knownGap outcome = "known gap"
)

// result is one row of the report.
type result struct {
	name     string
	outcome  outcome // empty until the test ends
	duration time.Duration
	failure  string
	output   string // only of a failed test
}

func (r result) String() string {
	return strings.TrimSpace(fmt.Sprintf("%s %s (%s) %s", r.outcome, r.name, r.duration.Round(time.Second), redact(r.failure)))
}

// event is a line of `go test -json`: see `go doc test2json`.
type event struct {
	Action, Test, Output, Key string
	Elapsed                   float64 // seconds
}

type testState struct {
	result
	started, isGap bool
	log            strings.Builder
}

// collector turns the events of one `go test` process into results.
type collector struct {
	tests []*testState
	crash string // the first line that explains an early exit
}

func newCollector(expected string) *collector {
	c := new(collector)
	c.test(expected)
	return c
}

// test returns the state of a test. A new subtest is placed after its parent's other subtests.
func (c *collector) test(name string) *testState {
	top, _, _ := strings.Cut(name, "/")
	position := len(c.tests)
	for i, t := range c.tests {
		if t.name == name {
			return t
		}
		if t.name == top || strings.HasPrefix(t.name, top+"/") {
			position = i + 1
		}
	}
	t := &testState{result: result{name: name}}
	c.tests = slices.Insert(c.tests, position, t)
	return t
}

// read consumes events until EOF. It writes the tests' output to log, and a line per finished test to progress.
func (c *collector) read(events io.Reader, log, progress io.Writer) {
	lines := bufio.NewReader(events)
	for {
		line, err := lines.ReadString('\n')
		var e event
		if json.Unmarshal([]byte(line), &e) != nil {
			e = event{Action: "output", Output: line} // from the go command itself
		}
		fmt.Fprint(log, e.Output)
		c.handle(e, progress)
		if err != nil {
			return
		}
	}
}

var crashLine = regexp.MustCompile(`^(panic: |fatal error: |go: |\S+\.go:\d+:\d+: )`)

func (c *collector) handle(e event, progress io.Writer) {
	if c.crash == "" && crashLine.MatchString(e.Output) {
		c.crash = strings.TrimSpace(e.Output)
	}
	if e.Test == "" {
		return
	}
	t := c.test(e.Test)
	switch e.Action {
	case "run":
		t.started = true
	case "attr":
		t.isGap = t.isGap || e.Key == "gap"
	case "output":
		t.log.WriteString(e.Output)
	case "pass", "fail", "skip":
		t.duration = time.Duration(e.Elapsed * float64(time.Second))
		switch {
		case e.Action == "fail":
			t.outcome, t.failure = failed, c.failureOf(t)
		case e.Action == "skip":
			t.outcome, t.failure = failed, "skipped"
		case t.isGap:
			t.outcome = knownGap
		default:
			t.outcome = passed
		}
		fmt.Fprintln(progress, t.result)
	}
}

var (
	// assertion is testify's report: the error with its continuation lines, and the optional message.
	assertion = regexp.MustCompile(`(?m)^\s+Error: +\t(.*(?:\n +\t +\t.*)*)(?:\n\s+Test: .*\n\s+Messages: +\t(.*))?`)
	panicLine = regexp.MustCompile(`(?m)^panic: .*`)
	logLine   = regexp.MustCompile(`(?m)^\s+\w+\.go:\d+: (.+)`)
)

// failureOf returns the first failure of a test as one line.
func (c *collector) failureOf(t *testState) string {
	output := t.log.String()
	if m := assertion.FindStringSubmatch(output); m != nil {
		return strings.Join(strings.Fields(strings.TrimSuffix(m[1]+": "+m[2], ": ")), " ")
	}
	if line := panicLine.FindString(output); line != "" {
		return line
	}
	for _, sub := range c.tests {
		if sub.outcome == failed && strings.HasPrefix(sub.name, t.name+"/") {
			return "a subtest failed"
		}
	}
	if m := logLine.FindStringSubmatch(output); m != nil {
		return m[1]
	}
	return "see the full output"
}

// finish returns the results once the process has exited with the given error.
func (c *collector) finish(exit error) []result {
	var results []result
	for _, t := range c.tests {
		switch {
		case t.outcome != "":
		case t.started:
			t.outcome, t.failure = failed, "did not finish: "+cmp.Or(c.crash, "the process exited")
		default:
			t.outcome, t.failure = failed, "did not run: "+cmp.Or(c.crash, "no such test, or the process exited early")
		}
		if t.outcome == failed {
			t.output = t.log.String()
		}
		results = append(results, t.result)
	}
	if exit != nil && !slices.ContainsFunc(results, func(r result) bool { return r.outcome == failed }) {
		results = append(results, result{name: "go test", outcome: failed, failure: cmp.Or(c.crash, exit.Error())})
	}
	return results
}
