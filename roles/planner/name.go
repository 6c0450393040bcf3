package planner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// matchRows returns the name of the row that applies to each member. A row stays with its member for as long as it
// selects it. A free row applies only if it selects exactly one member, and that has no other row.
func (p *planner) matchRows() map[roles.NodeID]string {
	s, members := p.State, p.State.ActiveMembers()
	rows := map[roles.NodeID]string{}
	free := s.Table.Names()
	for _, m := range members {
		if i := slices.Index(free, s.Rows[m.ID]); i >= 0 && s.Table.Selects(free[i], m, s.Names[m.ID]) {
			rows[m.ID] = free[i]
			free = slices.Delete(free, i, i+1)
		}
	}
	for _, name := range free {
		var selected []roles.NodeID
		for _, m := range members {
			if s.Table.Selects(name, m, s.Names[m.ID]) {
				selected = append(selected, m.ID)
			}
		}
		// Machines may share a hostname, but only one has it as its name.
		isNamed := func(id roles.NodeID) bool { return s.Table.Selects(name, roles.Member{}, s.Names[id]) }
		if i := slices.IndexFunc(selected, isNamed); i >= 0 {
			selected = selected[i : i+1]
		}
		switch {
		case len(selected) == 0:
		case len(selected) > 1:
			p.block("", condition.RowAmbiguous.New("row", name, "nodes", condition.IDs(selected[:2])))
		case rows[selected[0]] != "":
			p.block(selected[0], condition.RowDuplicate.New("row", name, "other", rows[selected[0]]))
		default:
			rows[selected[0]] = name
		}
	}
	return rows
}

// planName records a member's row, and gives a new member its name.
func (p *planner) planName(m roles.Member, row string) {
	name, has := p.State.Names[m.ID]
	if !has {
		name = p.firstName(m, row)
	}
	if !has || row != p.State.Rows[m.ID] {
		p.decide(roles.AssignName{ID: m.ID, Name: name, Row: row})
	}
}

// firstName returns the name of a new member. If the one that it prefers is not available, it gets a numbered one.
func (p *planner) firstName(m roles.Member, row string) string {
	if own := ownName(m); row == "" && p.isFree(own) {
		return own
	}
	name := cmp.Or(row, p.inheritedName(m))
	if name == "" || p.State.IsNameTaken(name) || !p.oldVolumesBlocker(name).IsZero() {
		return p.unusedName(m)
	}
	return name
}

// preferredName returns the name that a member should have. A node that nothing names keeps its name.
func (p *planner) preferredName(m roles.Member) string {
	s, own := p.State, ownName(m)
	current := s.Names[m.ID]
	isNumbered := current == numberedName(s, m)
	anyOther := func(is func(roles.Member) bool) bool {
		return slices.ContainsFunc(s.Members, func(o roles.Member) bool { return !o.Removed && o.ID != m.ID && is(o) })
	}
	// A member must not choose its row by its hostname, or attract the pods that are pinned to a removed node.
	isReserved := s.Table.Has(own) || (m.Amended && p.wasUsed(own))
	wantsOwn := own != "" && own != current && !isReserved
	switch {
	case s.Rows[m.ID] != "":
		return s.Rows[m.ID]
	case s.Table.Has(current) && anyOther(func(o roles.Member) bool { return s.Rows[o.ID] == current }):
		return p.unusedName(m)
	case wantsOwn && !anyOther(func(o roles.Member) bool { return ownName(o) == own }):
		return own
	case isNumbered:
		return cmp.Or(p.inheritedName(m), current)
	}
	return current
}

// ownName returns a member's hostname as a DNS label, or "" if nobody has chosen it.
func ownName(m roles.Member) string {
	name := roles.ToLabel(m.Hostname)
	if name == "localhost" || name == roles.DefaultHostname(m.ID) {
		return ""
	}
	return name
}

// numberedName returns a name like muster-3. The number is that of the member's address, so no other member ever has it.
func numberedName(s roles.State, m roles.Member) string {
	number, _ := roles.AddressNumber(s.Policy.Range, s.Addresses[m.ID]) // checked when it was assigned
	return withNumber(cmp.Or(ownName(m), "muster"), number)
}

// unusedName returns [numberedName], unless a user has given that name to another machine.
func (p *planner) unusedName(m roles.Member) string {
	name := numberedName(p.State, m)
	for n := uint64(2); !p.isAvailable(name, m) || p.wasUsed(name); n++ {
		name = withNumber(numberedName(p.State, m), n)
	}
	return name
}

func withNumber(base string, number uint64) string {
	suffix := fmt.Sprint("-", number)
	return strings.TrimRight(base[:min(len(base), roles.MaxLabelLength-len(suffix))], "-") + suffix
}

// isFree reports whether neither a node nor a row has a name.
func (p *planner) isFree(name string) bool {
	return name != "" && !p.State.Table.Has(name) && !p.State.IsNameTaken(name)
}

// wasUsed reports whether a removed member had a name.
func (p *planner) wasUsed(name string) bool {
	return slices.Contains(slices.Collect(maps.Values(p.State.RemovedNames)), name)
}

// earlierNames returns the names that a machine had before it was reinstalled and its old entries were removed, oldest
// first.
func earlierNames(s roles.State, m roles.Member) (names []string) {
	byAge := func(a, b roles.NodeID) int { return s.Addresses[a].Compare(s.Addresses[b]) }
	for _, id := range slices.SortedFunc(maps.Keys(s.RemovedNames), byAge) {
		if old, _ := s.Member(id); old.Resembles(m) && byAge(id, m.ID) < 0 {
			names = append(names, s.RemovedNames[id])
		}
	}
	return names
}

// inheritedName returns one of a machine's [earlierNames] that it can have again, or "".
func (p *planner) inheritedName(m roles.Member) string {
	for _, name := range earlierNames(p.State, m) {
		if p.isAvailable(name, m) {
			return name
		}
	}
	return ""
}

// isAvailable reports whether no node has a name, and no row reserves it for a machine other than m.
func (p *planner) isAvailable(name string, m roles.Member) bool {
	isReserved := p.State.Table.Has(name) && !p.State.Table.Selects(name, m, name)
	return !isReserved && !p.State.IsNameTaken(name)
}

// oldVolumesBlocker withholds a removed member's name until its volumes are given up. Their pods would otherwise start
// with empty directories.
func (p *planner) oldVolumesBlocker(name string) condition.Condition {
	if !p.wasUsed(name) {
		return condition.Condition{}
	}
	return p.bindingBlocker(name)
}

// bindingBlocker returns a condition unless the cluster is known to have no storage that is bound to a name.
func (p *planner) bindingBlocker(name string) condition.Condition {
	if p.State.CAHash() == "" {
		return condition.Condition{}
	}
	if p.Bindings == nil {
		p.NeedsBindings = true
		return condition.TypeRoleChanging.Pending("The rename is waiting until Kubernetes has listed the node's volumes.")
	}
	if binding := p.Bindings[name]; binding != "" {
		return condition.RenameBlockedByStorage.New("name", name, "storage", binding)
	}
	return condition.Condition{}
}
