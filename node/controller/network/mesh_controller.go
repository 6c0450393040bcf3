package network

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn"
)

// MeshController configures the WireGuard device and its peers. Keys and endpoints come from facts, and addresses from
// the ledger. A peer is added when its facts arrive.
type MeshController struct {
	Mesh      *Mesh
	Addresses *LocalAddresses
	K3s       interface{ State() k3s.State }
	// Gate delays the VPN until the ledger has caught up over the control plane, because a peer may have been revoked
	// while this node was offline.
	Gate interface {
		BlockedReason(*site.Snapshot) condition.Condition
	}

	routed recentAddresses
}

// formerMemberGrace is how long the address of a removed member stays routed to the mesh. Flannel sends pod traffic to
// it until its Node is deleted, and that must not leave unencrypted by the default route.
const formerMemberGrace = 10 * time.Minute

// recentAddresses holds when each mesh address last belonged to a member.
type recentAddresses map[netip.Addr]time.Time

// update records the members' addresses. It returns those of recently removed members in order, except for the ones
// that this node needs outside the mesh.
func (r recentAddresses) update(now time.Time, members, needed []netip.Addr) (former []netip.Addr) {
	for _, address := range members {
		r[address] = now
	}
	for address, at := range r {
		if now.Sub(at) >= formerMemberGrace {
			delete(r, address)
		} else if !at.Equal(now) && !slices.Contains(needed, address) {
			former = append(former, address)
		}
	}
	slices.SortFunc(former, netip.Addr.Compare)
	return former
}

// Reconcile implements [controller.Reconciler].
func (c *MeshController) Reconcile(_ context.Context, s *site.Snapshot) (controller.Result, error) {
	m := c.Mesh
	if !m.Create || roles.HasLeft(s.View, s.Self) {
		if c.K3s.State().Running {
			return controller.Result{}, nil // flannel would make K3s exit if its interface disappeared
		}
		return controller.Result{}, m.remove()
	}
	address, assigned := s.State.Addresses[s.Self]
	if !assigned {
		return controller.Result{}, nil // the planner reports why
	}
	if reason := c.Gate.BlockedReason(s); !reason.IsZero() {
		return controller.Result{Conditions: reason.List()}, nil
	}
	if err := m.open(); err != nil {
		return controller.Result{}, err
	}
	local, err := c.Addresses.Interfaces().All()
	if err != nil {
		return controller.Result{}, fmt.Errorf("read local addresses: %w", err)
	}
	config := vpn.Config{
		PrivateKey: m.Key, Port: m.Port, Address: netip.PrefixFrom(address, s.State.Policy.Range.Bits()),
	}
	for _, member := range s.State.Members {
		if member.ID == s.Self || member.Removed {
			continue
		}
		if p, ok := c.peer(s, member.ID, local); ok {
			config.Peers = append(config.Peers, p)
		} else if address, assigned := s.State.Addresses[member.ID]; assigned {
			config.Pending = append(config.Pending, address)
		}
	}
	members := slices.Clone(config.Pending)
	for _, p := range config.Peers {
		members = append(members, p.Address)
	}
	if c.routed == nil {
		c.routed = recentAddresses{}
	}
	needed := append(c.Addresses.Facts.Own().Addresses(), address)
	config.Pending = append(config.Pending, c.routed.update(time.Now(), members, needed)...)
	conditions, err := m.apply(s.Self, config)
	return controller.Result{Conditions: conditions}, err
}

func (c *MeshController) peer(s *site.Snapshot, id roles.NodeID, local []netip.Prefix) (vpn.Peer, bool) {
	address, decided := s.State.Addresses[id]
	facts, known := s.Facts(id)
	key, ok := facts.VPN.Key()
	if !decided || !known || !ok {
		return vpn.Peer{}, false
	}
	// An endpoint in the mesh or the pod network would route the tunnel through itself.
	candidates := slices.DeleteFunc(append(vpn.OrderCandidates(facts.VPN.Candidates, local),
		facts.VPN.Observed...), func(at netip.AddrPort) bool {
		// Behind VirtualBox's NAT all machines have the same address, so this node would handshake with itself.
		own := slices.ContainsFunc(local, func(lan netip.Prefix) bool { return lan.Addr() == at.Addr() })
		return (own && int(at.Port()) == c.Mesh.Port) || c.Addresses.IsExcluded(at.Addr(), false)
	})
	return vpn.Peer{
		ID: string(id), PublicKey: key, Address: address, Candidates: candidates, LocalEndpoints: facts.VPN.Candidates,
	}, true
}
