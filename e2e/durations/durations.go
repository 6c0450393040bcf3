// Package durations says how long each lab scenario takes, so that the longest start first and CI's shards are equal.
//
// `make test-durations` copies the times of the latest runs into durations.txt. An outdated time only makes a run longer.
package durations

import (
	_ "embed"
	"fmt"
	"strings"
	"time"
)

// Unknown is assumed for a scenario that has not been measured.
const Unknown = 3 * time.Minute

// table has one line for each top-level test: its name, and its duration in seconds.
//
//go:embed durations.txt
var table string

// Of returns the duration of a test, without the time that it waits for others. For a subtest, it returns that of the
// top-level test.
func Of(test string) time.Duration {
	name, _, _ := strings.Cut(test, "/")
	for line := range strings.Lines(table) {
		var seconds int
		if _, err := fmt.Sscanf(line, name+" %d", &seconds); err == nil {
			return time.Duration(seconds) * time.Second
		}
	}
	return Unknown
}
