package roles

import (
	"fmt"
	"slices"
	"strings"
)

// shortIDLength is the length up to which an ID is shown whole. Peer IDs are longer, and only their end tells them apart.
const shortIDLength = 8

// DisplayName names a node in a sentence: its hostname, and as much of its ID as it takes to tell machines
// of one hostname apart.
func DisplayName(hostname string, id NodeID) string {
	short := string(id)
	if len(short) > shortIDLength {
		short = "…" + short[len(short)-shortIDLength:]
	}
	if hostname == "" || hostname == short {
		return short
	}
	return fmt.Sprintf("%s (%s)", hostname, short)
}

// SortedNames returns what each of all is called, sorted.
func SortedNames[T any](all []T, name func(T) string) []string {
	names := make([]string, len(all))
	for i, one := range all {
		names[i] = name(one)
	}
	slices.Sort(names)
	return names
}

// JoinNames writes "a, b and c".
func JoinNames(names []string) string {
	switch last := len(names) - 1; last {
	case -1:
		return "nobody"
	case 0:
		return names[0]
	default:
		return strings.Join(names[:last], ", ") + " and " + names[last]
	}
}

// DisplayName names a node by its unique name when it has one.
func (s State) DisplayName(id NodeID) string {
	if name := s.Names[id]; name != "" {
		return name
	}
	m, _ := s.Member(id)
	return DisplayName(m.Hostname, id)
}
