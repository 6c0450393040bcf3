package membership

import (
	"slices"

	"github.com/hashicorp/memberlist"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p/facts"
)

// maxAnnounceTargets is how many members get a new fact straight from its author. A worker is connected to fewer; a hub is
// connected to all, and leaves the rest to gossip.
const maxAnnounceTargets = 16

// announceLoop sends this node's fact to the members that it is connected to, as soon as the fact changes. Gossip alone
// takes several rounds to find one member of ten, and each step of a rollout waits until the coordinator has a fact. A
// lost packet does no harm, for gossip carries the fact, too.
func (m *Membership) announceLoop() {
	self := m.cfg.Host.ID()
	announced, _ := m.cfg.Facts.Get(self) // members compare their facts when they meet
	for {
		changed := m.cfg.Facts.Changed()
		if own, ok := m.cfg.Facts.Get(self); ok && own.Version > announced.Version {
			announced = own
			m.sendToConnected(own)
			// A fact that changes all the time is sent no more often than gossip is.
			if process.Sleep(m.ctx, m.cfg.Timing.GossipInterval) != nil {
				return
			}
		}
		select {
		case <-m.ctx.Done():
			return
		case <-changed:
		}
	}
}

// sendToConnected sends a fact to members that are alive and connected, first to the hubs: the coordinator is one of them.
func (m *Membership) sendToConnected(f facts.Fact) {
	raw, err := f.MarshalBinary()
	if err != nil {
		return // broadcast logs it
	}
	var sentTo []peer.ID
	for _, id := range slices.Concat(m.transport.router.topology().Hubs(), m.Alive()) {
		hasFact := id == f.ID || slices.Contains(sentTo, id)
		if hasFact || !m.IsAlive(id) || !m.cfg.Host.IsConnected(id) {
			continue
		}
		to := memberlist.Address{Addr: gossipEndpoint(id), Name: id.String()}
		if err := m.list.SendToAddress(to, raw); err != nil {
			m.log.Debug("fact not announced", "peer", id.String(), "error", err)
		}
		if sentTo = append(sentTo, id); len(sentTo) == maxAnnounceTargets {
			return
		}
	}
}
