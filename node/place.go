package node

import (
	"errors"
	"sync/atomic"

	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/server/commands"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// place tells whether this node belongs to a site. That is not known before the agent has read its state, nor while the
// state is damaged.
type place struct {
	member   atomic.Pointer[siteMember] // nil before there is a ledger
	newcomer atomic.Bool                // no site is on this disk
	damage   *damage
}

// errStarting is the answer while the agent has not yet read its state from disk.
var errStarting = errors.New("the agent has only just started, and does not know its site yet: try again in a moment")

// asMember returns this node's membership of its site.
func (p *place) asMember() (*siteMember, error) {
	switch m := p.member.Load(); {
	case m != nil:
		return m, nil
	case p.damage.said() != "":
		return nil, errors.New(p.damage.said())
	case p.newcomer.Load():
		return nil, commands.ErrNoSite
	}
	return nil, errStarting
}

// decided is what the decisions that this node knows say; its zero value before it is a member. What cannot be read of
// them the reconcilers report.
func (p *place) decided() roles.State {
	var state roles.State
	if m := p.member.Load(); m != nil {
		_, state, _ = m.watch.Decisions()
	}
	return state
}

// site is this node's, false while it has none; over says that it has ended.
func (p *place) site() (own ledger.Site, member, over bool) {
	m := p.member.Load()
	if m == nil {
		return own, false, false
	}
	_, over = m.meeting.Ended()
	return m.ledger.Site(), true, over
}

// company is who belongs to this node's site; nil while it has none.
func (p *place) company() *network.Company {
	if m := p.member.Load(); m != nil {
		return m.company
	}
	return nil
}

// operator returns who has a key, by the copy of the decisions that this node has.
func (p *place) operator(id roles.NodeID) (roles.User, bool) {
	if m := p.member.Load(); m != nil {
		return roles.LookupUser(m.ledger.View(), id)
	}
	return roles.User{}, false
}
