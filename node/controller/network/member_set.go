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

// MemberSet holds the members of this node's site, according to the local ledger. The mesh queries it for every peer
// and gossip packet, so results are cached until the ledger changes.
type MemberSet struct {
	Self   peer.ID
	Ledger interface{ View() decisions.View }

	cache atomic.Pointer[memberCache]
}

type memberCache struct {
	index    uint64    // the ledger index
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

// Others returns the other nodes of the site, or nil if m is nil. The caller must not modify the result.
func (m *MemberSet) Others() []peer.ID {
	if m == nil {
		return nil
	}
	cached, _ := m.load()
	return cached.others
}

// Topology returns the peers that this node stays connected to. It returns nil if m is nil, because a node without a
// site connects to all peers.
func (m *MemberSet) Topology() *p2p.Topology {
	if m == nil {
		return nil
	}
	cached, _ := m.load()
	return cached.topology
}

// Status returns a node's membership status according to the ledger.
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
		return identity.StatusUnknown // not cached, because unknown peers are unbounded
	}
	cached.statuses.Store(id, s)
	return s
}
