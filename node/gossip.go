package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/p2p/membership"
	"github.com/muster-edge/muster/roles"
)

// leaveTimeout limits the time for leaving a gossip pool.
const leaveTimeout = 2 * time.Second

// label names the site and its generation in protocol IDs, so that the nodes of another one cannot take part.
func (m *siteMember) label() string {
	own := m.ledger.Site()
	return fmt.Sprintf("site-%s-%s", own.ID, generations.Format(own.Generation))
}

// joinGossip joins the site's gossip, and reports unreachable nodes to the ledger. Until the site exists, the node stays in
// the gossip of unjoined nodes.
func joinGossip(ctx context.Context, m *siteMember, _ *site.Snapshot) (controller.Result, error) {
	a := m.agent
	if !m.isFounded() {
		return controller.Result{Conditions: m.waitingForFounding()}, nil
	}
	label := m.label()
	m.AdvertiseSite()
	if known := m.gossip.Load(); known != nil {
		for _, s := range known.Members() {
			if s.Status == membership.Dead {
				m.ledger.ReportDead(s.ID, s.Since)
			}
		}
		return controller.Result{}, nil
	}
	if a.gossipLabel == label {
		// The ledger was reopened after a failed recovery. Two pools with one label would receive each other's streams.
		m.leaveGossip(ctx, a.gossip.Swap(nil))
	}
	gossip, err := membership.Join(membership.Config{
		Host: a.host, Label: label, Access: p2p.AccessMember, Facts: a.facts, Candidates: m.members.Others,
		Topology: m.members.Topology, RequestSubstitutes: a.discovery.RequestSubstitutes, Log: a.log,
	})
	if err != nil {
		return controller.Result{}, err
	}
	previous := a.gossip.Swap(gossip)
	a.gossipLabel = label
	a.onChange(ctx, gossip.Changed, a.loop.Peers.Notify)
	a.facts.SetMembership(m.members.Status)
	m.gossip.Store(gossip)
	m.leaveGossip(ctx, previous)
	return controller.Result{}, nil
}

// leaveGossip leaves and closes a gossip pool, which may be nil.
func (m *siteMember) leaveGossip(ctx context.Context, from *membership.Membership) {
	if from == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	if err := errors.Join(from.Leave(ctx), from.Close()); err != nil {
		m.agent.log.Debug("cannot leave the previous gossip pool", "error", err)
	}
}

func (m *siteMember) waitingForFounding() condition.List {
	if m.ledger.IsRebuilding() {
		return condition.LedgerRebuilding.New().List()
	}
	s := m.ledger.Status()
	masters := roles.SortedNames(s.Voters, peer.ID.String)
	if s.Voter {
		return condition.TypeSiteForming.Pending(
			"The ledger has no entry yet. A quorum of the masters {@masters} must be online.", "masters", masters).List()
	}
	return condition.TypeJoinPending.Pending("Waiting for a copy of the ledger from one of the masters ({@masters}).",
		"masters", masters).List()
}
