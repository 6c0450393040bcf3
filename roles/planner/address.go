package planner

import (
	"net/netip"
	"slices"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// planAddress assigns an address if the member needs one, and reports whether it has one afterwards. The site's first
// node gets the first address.
func (p *planner) planAddress(m roles.Member, masters []roles.NodeID) bool {
	if p.Health[m.ID].Conflict {
		p.wait(m.ID, condition.IdentityConflict.New())
		return false
	}
	lan, overlaps := roles.FindOverlap(p.State.Policy.Range, p.Health[m.ID].LANs)
	if _, has := p.State.Addresses[m.ID]; has {
		if overlaps {
			p.wait(m.ID, condition.MeshRangeOverlap.New("network", lan, "range", p.State.Policy.Range))
		}
		return true
	}
	if overlaps {
		p.wait(m.ID, condition.AddressBlockedByOverlap.New("network", lan, "range", p.State.Policy.Range))
		return false
	}
	// The masters' networks were checked at genesis.
	h, watched := p.Health[m.ID]
	hasFacts := watched && !h.NoFacts
	if !hasFacts && m.ID != p.Self && !slices.Contains(masters, m.ID) {
		p.wait(m.ID, condition.FactsPending.New())
		return false
	}
	number, addr, err := nextAddress(p.State)
	if err != nil {
		p.wait(m.ID, condition.AddressUnavailable.New("error", err))
		return false
	}
	if roles.IsReservedForApproved(p.State.Policy.Range, number) && !p.State.IsTrusted(m) {
		p.wait(m.ID, condition.AddressRequiresApproval.New("range", p.State.Policy.Range, "id", m.ID))
		return false
	}
	p.decide(roles.AssignAddress{ID: m.ID, Addr: addr, Counter: number + 1})
	return true
}

// nextAddress returns the next free address and its number. The counter normally prevents reuse, but it may be behind
// after a recovery from an old replica, so assigned addresses are skipped.
func nextAddress(s roles.State) (uint64, netip.Addr, error) {
	held := make(map[netip.Addr]bool, len(s.Addresses))
	for _, addr := range s.Addresses {
		held[addr] = true
	}
	for number := max(s.NextAddress, 1); ; number++ {
		addr, err := roles.AddressAt(s.Policy.Range, number)
		if err != nil || !held[addr] {
			return number, addr, err
		}
	}
}
