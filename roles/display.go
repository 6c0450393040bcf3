package roles

import (
	"fmt"
	"slices"
	"strings"
)

// shortIDLength is how many trailing characters of an ID are displayed. Peer IDs share a common prefix.
const shortIDLength = 8

// DisplayName returns a node's hostname with a short ID, which distinguishes machines with the same hostname.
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

// SortedNames returns the sorted names of all.
func SortedNames[T any](all []T, name func(T) string) []string {
	names := make([]string, len(all))
	for i, one := range all {
		names[i] = name(one)
	}
	slices.Sort(names)
	return names
}

// JoinNames formats names as "a, b and c".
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

// DisplayName returns a node's assigned name, or else its hostname and short ID.
func (s State) DisplayName(id NodeID) string {
	if name := s.Names[id]; name != "" {
		return name
	}
	m, _ := s.Member(id)
	return DisplayName(m.Hostname, id)
}
