package node

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles"
)

// leaveTimeout bounds the farewell of a membership.
const leaveTimeout = 2 * time.Second

// joinGossip moves this node from the founding gossip to the site's, once the site
// exists, and tells the ledger whom the site's has lost.
func (m *siteMember) joinGossip(ctx context.Context) ([]string, error) {
	a := m.agent
	if !m.isFounded() {
		return m.waitingForFounding(), nil
	}
	own := m.ledger.Site()
	label := fmt.Sprintf("site-%s-%s", own.ID, generations.Format(own.Generation))
	m.advertiseSite()
	if known := m.gossip.Load(); known != nil {
		for _, s := range known.Members() {
			if s.Status == membership.Dead {
				m.ledger.ReportDead(s.ID, s.Since)
			}
		}
		return nil, nil
	}
	if a.gossipLabel == label {
		// The ledger was opened anew, after a recovery that failed. Two of one label would take each other's streams.
		m.leaveGossip(ctx, a.gossip.Swap(nil))
	}
	gossip, err := membership.Join(membership.Config{
		Host: a.host, Label: label, Access: p2p.AccessMember, Facts: a.facts, Candidates: m.members.Others,
		Topology: m.members.Topology, RequestConn: a.discovery.RequestConn, Log: a.log,
	})
	if err != nil {
		return nil, err
	}
	previous := a.gossip.Swap(gossip)
	a.gossipLabel = label
	a.forward(ctx, gossip.Changed)
	a.facts.SetMembership(m.members.Status)
	m.gossip.Store(gossip)
	m.leaveGossip(ctx, previous)
	return nil, nil
}

// leaveGossip leaves a gossip that this node goes on without, if there is one.
func (m *siteMember) leaveGossip(ctx context.Context, from *membership.Membership) {
	if from == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	if err := errors.Join(from.Leave(ctx), from.Close()); err != nil {
		m.agent.log.Debug("leave the gossip before", "error", err)
	}
}

func (m *siteMember) waitingForFounding() []string {
	s := m.ledger.Status()
	masters := strings.Join(roles.SortedNames(s.Voters, m.agent.nameOf), ", ")
	if s.Voter {
		return []string{
			"waiting for the site's first decision, for which a majority of the masters " + masters + " must be up",
		}
	}
	return []string{"waiting for the site's decisions, from one of the masters " + masters}
}
