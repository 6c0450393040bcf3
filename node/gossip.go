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

// gossipController moves this node from the gossip of unjoined nodes to its site's, once the site exists. Then it
// reports unreachable nodes to the ledger.
type gossipController struct{ member *siteMember }

// Info implements [controller.Controller].
func (gossipController) Info() controller.Info {
	return controller.Info{
		Name: "gossip", Scope: controller.Member, Period: time.Minute, Input: controller.NoSnapshot,
		Description: "Joins the site's gossip, and reports unreachable nodes to the ledger.",
	}
}

// label names the site and its generation in protocol IDs, so that the nodes of another one cannot take part.
func (m *siteMember) label() string {
	own := m.ledger.Site()
	return fmt.Sprintf("site-%s-%s", own.ID, generations.Format(own.Generation))
}

// Reconcile implements [controller.Controller].
func (c gossipController) Reconcile(ctx context.Context, _ *site.Snapshot) (condition.List, error) {
	m, a := c.member, c.member.agent
	if !m.isFounded() {
		return m.waitingForFounding(), nil
	}
	label := m.label()
	m.AdvertiseSite()
	if known := m.gossip.Load(); known != nil {
		for _, s := range known.Members() {
			if s.Status == membership.Dead {
				m.ledger.ReportDead(s.ID, s.Since)
			}
		}
		return nil, nil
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
		return nil, err
	}
	previous := a.gossip.Swap(gossip)
	a.gossipLabel = label
	a.onChange(ctx, gossip.Changed, a.loop.Peers.Notify)
	a.facts.SetMembership(m.members.Status)
	m.gossip.Store(gossip)
	m.leaveGossip(ctx, previous)
	return nil, nil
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
		return condition.FirstEntryPending.New("masters", masters).List()
	}
	return condition.LedgerSyncPending.New("masters", masters).List()
}
