package roles

import (
	"regexp"
	"slices"
	"strings"
)

// MaxLabelLength is the maximum length of a DNS label (RFC 1035). Node names must be labels for the mesh DNS.
const MaxLabelLength = 63

var labelPattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// IsLabel reports whether name is a lower-case DNS label, as node names must be.
func IsLabel(name string) bool { return labelPattern.MatchString(name) }

// ToLabel returns the first label of a hostname with everything that DNS does not allow replaced or trimmed;
// empty when nothing is left.
func ToLabel(hostname string) string {
	first, _, _ := strings.Cut(hostname, ".")
	clean := strings.Map(func(r rune) rune {
		switch {
		case r >= 'A' && r <= 'Z':
			return r + 'a' - 'A'
		case r >= 'a' && r <= 'z', r >= '0' && r <= '9':
			return r
		default:
			return '-'
		}
	}, first)
	return strings.Trim(clean[:min(len(clean), MaxLabelLength)], "-")
}

// DefaultHostname returns the hostname of a machine that has none, until its site names it.
func DefaultHostname(id NodeID) string {
	return "muster-" + strings.ToLower(string(id[max(0, len(id)-shortIDLength):]))
}

// IsNameTaken reports whether a name is in use. A removed member's name is free again. That of a revoked or renamed
// node stays taken until its Node object is deleted, so that the object never belongs to two identities.
func (s State) IsNameTaken(name string) bool {
	if s.Policy.Kubernetes && slices.Contains(s.RevokedNames, name) {
		return true
	}
	return slices.ContainsFunc(s.Members, func(m Member) bool {
		return !m.Removed && (s.Names[m.ID] == name || s.RoleGenerations[m.ID].FormerName == name)
	})
}
