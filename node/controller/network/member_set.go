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

// MemberSet is who belongs to this node's site, by the decisions that it knows. The mesh asks for every peer and every
// packet of gossip, so the answers are kept until the next decision.
type MemberSet struct {
	Self   peer.ID
	Ledger interface{ View() decisions.View }

	cache atomic.Pointer[memberCache]
}

type memberCache struct {
	index    uint64    // of the decisions
	others   []peer.ID // the members without this node
	topology *p2p.Topology
	statuses sync.Map // identity.MembershipStatus by peer.ID
}

func (m *MemberSet) load() (*memberCache, decisions.View) {
	view := m.Ledger.View()
	cached := m.cache.Load()
	if cached == nil || cached.index != view.Index() {
		members := site.MembersOf(view)
		cached = &memberCache{index: view.Index(), topology: p2p.NewTopology(m.Self, members, ledger.Masters(view))}
		cached.others = slices.DeleteFunc(slices.Clone(members), func(id peer.ID) bool { return id == m.Self })
		m.cache.Store(cached)
	}
	return cached, view
}

// Others are the other nodes of the site; nobody where there is none, and c is nil. The list is shared:
// nobody writes into it.
func (m *MemberSet) Others() []peer.ID {
	if m == nil {
		return nil
	}
	cached, _ := m.load()
	return cached.others
}

// Topology are whom this node stays connected to; nil for a nil c: whoever looks for a site talks to everybody.
func (m *MemberSet) Topology() *p2p.Topology {
	if m == nil {
		return nil
	}
	cached, _ := m.load()
	return cached.topology
}

// Status is what the decisions say of a node.
func (m *MemberSet) Status(id peer.ID) identity.MembershipStatus {
	cached, view := m.load()
	if cached, ok := cached.statuses.Load(id); ok {
		return cached.(identity.MembershipStatus)
	}
	var s identity.MembershipStatus
	switch _, isUser := roles.LookupUser(view, site.NodeID(id)); {
	case roles.IsRevoked(view, site.NodeID(id)):
		s = identity.StatusRevoked
	case ledger.IsMember(view, id):
		s = identity.StatusMember
	case isUser:
		s = identity.StatusUser
	default:
		return identity.StatusUnknown // not kept: strangers are without number
	}
	cached.statuses.Store(id, s)
	return s
}
