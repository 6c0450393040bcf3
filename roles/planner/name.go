package planner

import (
	"fmt"
	"strings"

	"github.com/muster-edge/muster/roles"
)

const (
	// defaultSuffixLength is how many characters of the peer ID a machine without a hostname is called by.
	defaultSuffixLength = 8

	// uniqueSuffixLength is how many characters of the peer ID tell two machines of one hostname apart.
	uniqueSuffixLength = 5
)

func (p *planner) planName(m roles.Member) {
	if _, has := p.State.Names[m.ID]; !has {
		p.decide(roles.AssignName{ID: m.ID, Name: uniqueName(m.Hostname, m.ID, p.State.IsNameTaken)})
	}
}

// uniqueName returns the name of a member: its hostname, as one DNS label in lower case. Kubernetes needs names to be
// unique, and machines flashed from one image often share a hostname, so a name that is taken is refused and the end of
// the peer ID appended: the first holder keeps the plain name. (The beginning of a peer ID is the same on every node.)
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

// IsDerivedName tells whether a site that calls a node name may have made that of this hostname.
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
