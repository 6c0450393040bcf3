package node

import (
	"fmt"
	"slices"

	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/roles"
)

// initRelays creates the listener for calls through p2p.relays. It connects to nothing until its controller runs.
func (a *Agent) initRelays() error {
	specs, err := a.opts.Config.P2P.Relays.Specs()
	if err != nil {
		return fmt.Errorf("p2p.relays: %w", err)
	}
	a.relayListener = relay.NewListener(relay.Client{Key: a.identity}, specs, a.changed.Notify)
	a.relays = &network.RelayRegistrar{Listener: a.relayListener, Node: relayNode{a}}
	return nil
}

// relayNode implements [network.RelayNode].
type relayNode struct{ agent *Agent }

func (n relayNode) MasterPresence() (isMaster, seesMaster bool) {
	self, alive := roles.NodeID(n.agent.identity.ID().String()), n.agent.alivePeers()
	for _, master := range n.agent.LedgerState().Masters() {
		if master == self {
			return true, true
		}
		if id, ok := identity.Parse(string(master)); ok && slices.Contains(alive, id) {
			seesMaster = true
		}
	}
	return false, seesMaster
}

// RelayRegistration names the site's users as callers.
func (n relayNode) RelayRegistration() (r relay.Registration) {
	m := n.agent.member.Load()
	if m == nil {
		return r
	}
	for user := range roles.All[roles.User](m.ledger.View(), roles.PrefixUser) {
		if id, ok := identity.Parse(string(user)); ok {
			r.Callers = append(r.Callers, id)
		}
	}
	return r
}

// ConnectedRelays implements [configuration.Node].
func (m *siteMember) ConnectedRelays() []string { return m.agent.relays.ConnectedRelays() }

// ReachesRelay implements [assessment.NetworkObserver].
func (o observer) ReachesRelay(keys []string) bool {
	isListed := func(key string) bool { return slices.Contains(keys, key) }
	return o.agent.relays.IsStandby() || slices.ContainsFunc(o.agent.relays.ConnectedRelays(), isListed)
}
