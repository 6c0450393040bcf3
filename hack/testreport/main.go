// Command testreport reads the output of `go test -json` on stdin, for hack/test and hack/test-queue.
//
//	testreport follow              print a line for each package, and the output of each failure
//	testreport verdicts            print "ok NAME SECONDS" or "FAIL NAME" as each top-level test ends
//	testreport deferred            print the package and name of each deferred test (internal/systemtest)
//	testreport summary             print each failure's message and the totals
//	testreport summary-complete    also print the slowest tests, and require that every deferred test has run
//
// A summary exits with 1 if a test failed or was skipped, or if none ran. Its input may join several runs.
package main

import (
	"errors"
	"fmt"
	"io"
	"os"
)

var (
	errUsage  = errors.New("usage: testreport follow|verdicts|deferred|summary|summary-complete")
	errFailed = errors.New("the tests did not pass")
)

func main() {
	if err := run(os.Args[1:], os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "testreport:", err)
		os.Exit(1)
	}
}

func run(args []string, in io.Reader, out io.Writer) error {
	if len(args) != 1 {
		return errUsage
	}
	if args[0] == "follow" {
		return newResults(out).read(in)
	}
	r := newResults(io.Discard)
	if args[0] == "verdicts" {
		r.verdicts = out
		return r.read(in)
	}
	if err := r.read(in); err != nil {
		return err
	}
	switch args[0] {
	case "deferred":
		for _, id := range sortedIDs(r.deferred) {
			fmt.Fprintln(out, id)
		}
		return nil
	case "summary":
		return r.printSummary(out)
	case "summary-complete":
		r.failDeferred()
		r.printSlowest(out)
		return r.printSummary(out)
	default:
		return errUsage
	}
}
