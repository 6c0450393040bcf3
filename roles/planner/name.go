package planner

import (
	"fmt"
	"strings"

	"github.com/muster-edge/muster/roles"
)

const (
	// defaultSuffixLength is how many characters of the peer ID name a machine without a hostname.
	defaultSuffixLength = 8

	// uniqueSuffixLength is how many characters of the peer ID distinguish machines with the same hostname.
	uniqueSuffixLength = 5
)

func (p *planner) planName(m roles.Member) {
	if _, has := p.State.Names[m.ID]; !has {
		p.decide(roles.AssignName{ID: m.ID, Name: uniqueName(m.Hostname, m.ID, p.State.IsNameTaken)})
	}
}

// uniqueName returns a member's name: its hostname as a lower-case DNS label. Kubernetes requires unique names, but
// machines flashed from one image often share a hostname. The first one keeps the plain name, and later ones get the
// end of their peer ID appended. (All peer IDs begin alike.)
func uniqueName(hostname string, id roles.NodeID, taken func(string) bool) string {
	base := roles.ToLabel(hostname)
	if base == "" || base == "localhost" {
		base = withSuffix("muster", idSuffix(id, defaultSuffixLength))
	}
	if !taken(base) {
		return base
	}
	for length := uniqueSuffixLength; ; length += 4 {
		name := withSuffix(base, idSuffix(id, length))
		if !taken(name) {
			return name
		}
		if length >= roles.MaxLabelLength || length >= len(id) {
			break
		}
	}
	for n := 2; ; n++ {
		if name := withSuffix(base, fmt.Sprint(n)); !taken(name) {
			return name
		}
	}
}

// IsDerivedName reports whether the planner could have derived name from hostname and id.
func IsDerivedName(name, hostname string, id roles.NodeID) bool {
	attempts := 0
	return name == uniqueName(hostname, id, func(other string) bool {
		attempts++
		return other != name && attempts <= roles.MaxLabelLength
	})
}

func withSuffix(base, suffix string) string {
	maxBase := max(0, roles.MaxLabelLength-1-len(suffix))
	return strings.Trim(strings.TrimRight(base[:min(len(base), maxBase)], "-")+"-"+suffix, "-")
}

// idSuffix returns the last letters and digits of an ID, n at most, in lower case.
func idSuffix(id roles.NodeID, n int) string {
	clean := strings.ReplaceAll(roles.ToLabel(string(id[max(0, len(id)-roles.MaxLabelLength):])), "-", "")
	return clean[max(0, len(clean)-n):]
}
