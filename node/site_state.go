package node

import (
	"errors"
	"sync/atomic"

	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/server/commands"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// siteState tracks whether this node belongs to a site. That is unknown until the agent has read its state.
type siteState struct {
	member  atomic.Pointer[siteMember] // nil before there is a ledger
	joining atomic.Bool                // the disk holds no site
	// fallbackUsers apply only while the machine has no site, or its copy of the ledger is rebuilding.
	fallbackUsers atomic.Pointer[map[roles.NodeID]roles.User]
}

// errAgentStarting is returned until the agent has read its state from disk.
var errAgentStarting = errors.New("the agent is still starting and has not loaded its site yet; try again in a moment")

// asMember returns this node's membership of its site.
func (s *siteState) asMember() (*siteMember, error) {
	switch m := s.member.Load(); {
	case m != nil:
		return m, nil
	case s.joining.Load():
		return nil, commands.ErrNoSite
	}
	return nil, errAgentStarting
}

// LedgerState returns the state of the local ledger, or the zero value if this node is not a member. It ignores
// decoding errors, which the controllers report.
func (s *siteState) LedgerState() roles.State {
	var state roles.State
	if m := s.member.Load(); m != nil {
		_, state, _ = m.watch.Decisions()
	}
	return state
}

// OwnSite returns this node's site, whether it has one, and whether that site was merged into another.
func (s *siteState) OwnSite() (own ledger.Site, member, merged bool) {
	m := s.member.Load()
	if m == nil {
		return own, false, false
	}
	_, merged = m.conflicts.Merged()
	return m.ledger.Site(), true, merged
}

// members returns the members of this node's site, or nil if it has none.
func (s *siteState) members() *network.MemberSet {
	if m := s.member.Load(); m != nil {
		return m.members
	}
	return nil
}

// LookupUser returns the user with the given key ID, from the local copy of the ledger if there is one.
func (s *siteState) LookupUser(id roles.NodeID) (roles.User, bool) {
	switch m := s.member.Load(); {
	case m != nil && !m.ledger.IsRebuilding():
		return roles.LookupUser(m.ledger.View(), id)
	case m == nil && !s.joining.Load():
		return roles.User{}, false
	}
	user, listed := (*s.fallbackUsers.Load())[id]
	return user, listed
}
