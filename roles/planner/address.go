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
	if _, has := p.State.Addresses[m.ID]; has {
		return true
	}
	if address, blocked := blockingAddress(p.Input, m.ID); blocked {
		p.wait(m.ID, condition.AddressBlockedByOverlap.New("address", address, "range", p.State.Policy.Range))
		return false
	}
	// The masters' networks were checked when the site was bootstrapped.
	h, watched := p.Health[m.ID]
	hasFacts := watched && !h.NoFacts
	if !hasFacts && m.ID != p.Self && !slices.Contains(masters, m.ID) {
		p.wait(m.ID, condition.FactsPending.New())
		return false
	}
	number, addr, err := nextAddress(p.Input)
	if err != nil {
		p.wait(m.ID, condition.AddressUnavailable.New("error", err))
		return false
	}
	p.decide(roles.AssignAddress{ID: m.ID, Addr: addr, Counter: number + 1})
	return true
}

// blockingAddress returns an address that would become unreachable for a new member if it joined the mesh.
func blockingAddress(in roles.Input, id roles.NodeID) (netip.Addr, bool) {
	used := in.Health[id].Addresses
	if address, _, found := in.State.FindAddressConflict(used); found || len(used) == 0 {
		return address, found
	}
	_, next, err := nextAddress(in)
	return next, err == nil && slices.Contains(used, next)
}

// nextAddress returns the next free address and its number. The counter normally prevents reuse, but it may be behind
// after a recovery from an old replica, so assigned addresses are skipped. So are the addresses in use on a LAN that
// overlaps the range, if a node on the mesh reports them.
func nextAddress(in roles.Input) (uint64, netip.Addr, error) {
	s := in.State
	held := map[netip.Addr]bool{s.Policy.VIP: true}
	for _, addr := range s.Addresses {
		held[addr] = true
	}
	for _, m := range s.Members {
		for _, addr := range in.Health[m.ID].Addresses {
			held[addr] = held[addr] || (!m.Removed && s.Addresses[m.ID].IsValid())
		}
	}
	for number := max(s.NextAddress, 1); ; number++ {
		addr, err := roles.AddressAt(s.Policy.Range, number)
		if err != nil || !held[addr] {
			return number, addr, err
		}
	}
}
