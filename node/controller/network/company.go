package network

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Company is who belongs to this node's site, by the decisions that it knows. The mesh asks for every peer and every
// packet of gossip, so the answers are kept until the next decision.
type Company struct {
	Self peer.ID
	View func() decisions.View

	known atomic.Pointer[company]
}

type company struct {
	index      uint64    // of the decisions
	others     []peer.ID // the members without this node
	neighbours *p2p.Topology
	standings  sync.Map // identity.MembershipStatus by peer.ID
}

func (c *Company) now() (*company, decisions.View) {
	view := c.View()
	known := c.known.Load()
	if known == nil || known.index != view.Index() {
		members := site.MembersOf(view)
		known = &company{index: view.Index(), neighbours: p2p.NewTopology(c.Self, members, ledger.Masters(view))}
		known.others = slices.DeleteFunc(slices.Clone(members), func(id peer.ID) bool { return id == c.Self })
		c.known.Store(known)
	}
	return known, view
}

// Others are the other nodes of the site; nobody where there is none, and c is nil. The list is shared:
// nobody writes into it.
func (c *Company) Others() []peer.ID {
	if c == nil {
		return nil
	}
	now, _ := c.now()
	return now.others
}

// Neighbours are whom this node stays connected to; nil for a nil c: whoever looks for a site talks to everybody.
func (c *Company) Neighbours() *p2p.Topology {
	if c == nil {
		return nil
	}
	now, _ := c.now()
	return now.neighbours
}

// Standing is what the decisions say of a node.
func (c *Company) Standing(id peer.ID) identity.MembershipStatus {
	now, view := c.now()
	if known, ok := now.standings.Load(id); ok {
		return known.(identity.MembershipStatus)
	}
	var s identity.MembershipStatus
	switch _, operates := roles.LookupUser(view, site.NodeID(id)); {
	case roles.IsRevoked(view, site.NodeID(id)):
		s = identity.StatusRevoked
	case ledger.IsMember(view, id):
		s = identity.StatusMember
	case operates:
		s = identity.StatusUser
	default:
		return identity.StatusUnknown // not kept: strangers are without number
	}
	now.standings.Store(id, s)
	return s
}
