package planner

import (
	"fmt"
	"time"

	"github.com/muster-edge/muster/roles"
)

func pluralize(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

func displayNames(s roles.State, ids []roles.NodeID) []string {
	return roles.SortedNames(ids, s.DisplayName)
}

// wholeSeconds drops what a person does not want to read.
func wholeSeconds(d time.Duration) time.Duration { return d.Truncate(time.Second) }
