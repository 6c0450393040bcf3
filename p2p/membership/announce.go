package membership

import (
	"slices"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/facts"
)

// maxAnnounced is how many members get a new fact straight from its author. A worker is connected to fewer; a hub is
// connected to all, and leaves the rest to gossip.
const maxAnnounced = 16

// announce sends this node's fact to the members that it is connected to, as soon as the fact changes. Gossip alone
// takes several rounds to find one member of ten, and each step of a rollout waits until the coordinator has a fact. A
// lost packet does no harm, for gossip carries the fact, too.
func (m *Membership) announce() {
	self := m.cfg.Host.ID()
	said, _ := m.cfg.Facts.Get(self) // members compare their facts when they meet
	for {
		changed := m.cfg.Facts.Changed()
		if own, ok := m.cfg.Facts.Get(self); ok && own.Version > said.Version {
			said = own
			m.sendToNear(own)
			select { // a fact that changes all the time is sent no more often than gossip is
			case <-m.ctx.Done():
				return
			case <-time.After(m.cfg.Timing.GossipInterval):
			}
		}
		select {
		case <-m.ctx.Done():
			return
		case <-changed:
		}
	}
}

// sendToNear sends a fact to members that are alive and connected, first to the hubs: the coordinator is one of them.
func (m *Membership) sendToNear(f facts.Fact) {
	raw, err := f.MarshalBinary()
	if err != nil {
		return // broadcast logs it
	}
	var told []peer.ID
	for _, id := range slices.Concat(m.transport.company.neighbours().Hubs(), m.Alive()) {
		if id == f.ID || slices.Contains(told, id) || !m.IsAlive(id) || !m.cfg.Host.Reaches(id) {
			continue
		}
		to := memberlist.Address{Addr: gossipEndpoint(id), Name: id.String()}
		if err := m.list.SendToAddress(to, raw); err != nil {
			m.log.Debug("fact not announced", "peer", id.String(), "error", err)
		}
		if told = append(told, id); len(told) == maxAnnounced {
			return
		}
	}
}
