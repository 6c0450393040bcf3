package node

import (
	"errors"
	"sync/atomic"

	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/server/commands"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// siteState tells whether this node belongs to a site. That is not known before the agent has read its state, nor while the
// state is damaged.
type siteState struct {
	member     atomic.Pointer[siteMember] // nil before there is a ledger
	joining    atomic.Bool                // no site is on this disk
	corruption *corruptionReporter
}

// errAgentStarting is the answer while the agent has not yet read its state from disk.
var errAgentStarting = errors.New("the agent has only just started, and does not know its site yet: try again in a moment")

// asMember returns this node's membership of its site.
func (s *siteState) asMember() (*siteMember, error) {
	switch m := s.member.Load(); {
	case m != nil:
		return m, nil
	case !s.corruption.get().IsZero():
		return nil, errors.New(s.corruption.get().String())
	case s.joining.Load():
		return nil, commands.ErrNoSite
	}
	return nil, errAgentStarting
}

// LedgerState is what the decisions that this node knows say; its zero value before it is a member. What cannot be read of
// them the controllers report.
func (s *siteState) LedgerState() roles.State {
	var state roles.State
	if m := s.member.Load(); m != nil {
		_, state, _ = m.watch.Decisions()
	}
	return state
}

// OwnSite is this node's, false while it has none; over says that it has ended.
func (s *siteState) OwnSite() (own ledger.Site, member, merged bool) {
	m := s.member.Load()
	if m == nil {
		return own, false, false
	}
	_, merged = m.conflicts.Merged()
	return m.ledger.Site(), true, merged
}

// members is who belongs to this node's site; nil while it has none.
func (s *siteState) members() *network.MemberSet {
	if m := s.member.Load(); m != nil {
		return m.members
	}
	return nil
}

// LookupUser returns who has a key, by the copy of the decisions that this node has.
func (s *siteState) LookupUser(id roles.NodeID) (roles.User, bool) {
	if m := s.member.Load(); m != nil {
		return roles.LookupUser(m.ledger.View(), id)
	}
	return roles.User{}, false
}
