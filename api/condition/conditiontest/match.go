// Package conditiontest compares conditions with patterns, so that a test need not repeat an inline message.
//
// A pattern is a condition. Its type, code, severity and node must be equal. It lists only the arguments that matter, and
// its message is only the phrase that tells it from others of its type.
package conditiontest

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func matches(pattern, c condition.Condition) bool {
	for name, value := range pattern.Args {
		if c.Args[name] != value {
			return false
		}
	}
	isSameClass := c.Type == pattern.Type && c.Code == pattern.Code && c.IsPending == pattern.IsPending
	return isSameClass && c.Node == pattern.Node && strings.Contains(c.Template, pattern.Template)
}

// Has reports whether a condition in the list matches the pattern.
func Has(list condition.List, pattern condition.Condition) bool {
	return slices.ContainsFunc(list, func(c condition.Condition) bool { return matches(pattern, c) })
}

// Match fails the test unless the condition matches the pattern.
func Match(tb testing.TB, pattern, got condition.Condition, msgAndArgs ...any) {
	tb.Helper()
	if !matches(pattern, got) {
		require.Equal(tb, pattern, got, msgAndArgs...) // fails, and prints the difference
	}
}

// MatchAll fails the test unless the conditions match the patterns, in order.
func MatchAll(tb testing.TB, patterns, got condition.List, msgAndArgs ...any) {
	tb.Helper()
	if !slices.EqualFunc(patterns, got, matches) {
		require.Equal(tb, patterns, got, msgAndArgs...)
	}
}
