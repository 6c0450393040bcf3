package roles

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// NodeTable is the key "nodes" of the site's cloud-config. It holds each row under the name that it gives to a node.
type NodeTable map[string]Row

// Row describes one machine. At most one of MAC, Serial and ID is set. A row without any selects by its name.
type Row struct {
	MAC    string `json:"mac,omitempty"` // in lower case, with colons
	Serial string `json:"serial,omitempty"`
	ID     NodeID `json:"id,omitempty"`

	Role   Role     `json:"role,omitempty"`   // None, Master or Worker
	Labels []string `json:"labels,omitempty"` // KEY=VALUE, sorted
	Taints []string `json:"taints,omitempty"` // KEY[=VALUE]:EFFECT
}

// Selector returns the row's MAC address, serial number or ID, or "" if it selects by its name.
func (r Row) Selector() string { return cmp.Or(r.MAC, r.Serial, string(r.ID)) }

// Names returns the sorted names of the rows.
func (t NodeTable) Names() []string { return slices.Sorted(maps.Keys(t)) }

// Has reports whether there is a row with this name.
func (t NodeTable) Has(name string) bool {
	_, has := t[name]
	return has
}

// Selects reports whether a row matches a machine, whose name in the site is current, or "" if it has none yet.
func (t NodeTable) Selects(name string, m Member, current string) bool {
	switch row, has := t[name]; {
	case !has:
		return false
	case row.MAC != "":
		return slices.Contains(strings.Fields(m.MACs), row.MAC)
	case row.Serial != "":
		return row.Serial == m.Serial
	case row.ID != "":
		return row.ID == m.ID
	}
	return name == current || (name == m.Hostname && !m.Amended)
}

// Strings describes each row completely, as in "gpu1 J8K2M93 worker gpu=true".
func (t NodeTable) Strings() []string {
	all := []string{}
	for _, name := range t.Names() {
		row := t[name]
		words := slices.Concat([]string{name, row.Selector(), string(row.Role)}, row.Labels, row.Taints)
		all = append(all, strings.Join(slices.DeleteFunc(words, func(word string) bool { return word == "" }), " "))
	}
	return all
}

// Row returns the row that applies to a member, or the zero value.
func (s State) Row(id NodeID) Row { return s.Table[s.Rows[id]] }

// Resembles reports whether two members describe the same hardware. Cheap boards share serial numbers, so one counts
// alone only between machines without MAC addresses. Any machine can lie, so this must never remove a member.
func (m Member) Resembles(other Member) bool {
	switch {
	case m.Serial != other.Serial:
		return false
	case m.MACs == "" && other.MACs == "":
		return m.Serial != ""
	}
	return slices.ContainsFunc(strings.Fields(m.MACs), func(mac string) bool { return strings.Contains(other.MACs, mac) })
}

// Reinstalled returns the member that an unreachable one seems to have become: the only live member that resembles it,
// provided that it joined later.
func (in Input) Reinstalled(id NodeID) (Member, bool) {
	old, _ := in.State.Member(id)
	var found []Member
	for _, m := range in.State.Members {
		if !m.Removed && m.Resembles(old) && in.IsAlive(m.ID) {
			found = append(found, m)
		}
	}
	if len(found) != 1 || !in.State.Addresses[id].Less(in.State.Addresses[found[0].ID]) {
		return Member{}, false
	}
	return found[0], true
}

// HardwareClaims returns the members that report the serial number or a MAC address of an earlier member, by that
// member. It leaves out two harmless cases. What two founders share belongs to their model, as the serial numbers of
// cheap boards do. A member that another row selects by its hardware or ID cannot inherit a row.
func (s State) HardwareClaims() map[NodeID][]NodeID {
	claims := map[NodeID][]NodeID{}
	owners := map[string]NodeID{}
	isOfModel := map[string]bool{}
	for _, m := range s.ActiveMembers() {
		for _, identifier := range append(strings.Fields(m.MACs), m.Serial) {
			switch owner := owners[identifier]; {
			case identifier == "", isOfModel[identifier], owner == m.ID:
			case owner == "":
				owners[identifier] = m.ID
			case m.Admission == AdmittedAsFounder:
				isOfModel[identifier] = true
			case s.Row(m.ID).Selector() == "" && !slices.Contains(claims[owner], m.ID):
				claims[owner] = append(claims[owner], m.ID)
			}
		}
	}
	return claims
}

// Heirs returns the members that may get a member's row or name once it is removed, because they describe themselves
// as that machine.
func (s State) Heirs(id NodeID) (heirs []NodeID) {
	old, _ := s.Member(id)
	for _, m := range s.ActiveMembers() {
		isSelected := s.Table.Selects(s.Rows[id], m, s.Names[m.ID])
		canInherit := m.ID != id && s.Rows[m.ID] == ""
		if canInherit && (isSelected || m.Resembles(old)) {
			heirs = append(heirs, m.ID)
		}
	}
	return heirs
}
