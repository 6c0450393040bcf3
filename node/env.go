package node

import (
	"cmp"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/roles"
)

// agentEnv implements [controller.Agent].
type agentEnv struct{ agent *Agent }

func (e agentEnv) Event(kind, message, reason string, conditions ...condition.Condition) {
	e.agent.events.add(kind, message, reason, condition.List(conditions).Explain(e.agent.env().Names())...)
}

func (e agentEnv) Changed()                        { e.agent.changed.Notify() }
func (e agentEnv) NodeName(id roles.NodeID) string { return site.NameOf(id, e.agent.nameOf) }

// Names implements [webhook.Node].
func (e agentEnv) Names() (siteName, node string) {
	own, _, _ := e.agent.OwnSite()
	return cmp.Or(e.agent.tokens.Name(), own.ID), e.agent.nameOf(e.agent.identity.ID())
}

// IsCoordinator implements [webhook.Node].
func (e agentEnv) IsCoordinator() bool {
	m := e.agent.member.Load()
	return m != nil && m.ledger.IsCoordinator()
}

// env returns the environment of controllers that need no ledger.
func (a *Agent) env() controller.Env { return controller.Env{Agent: agentEnv{a}, Log: a.log} }

// env returns the environment of the site's controllers.
func (m *siteMember) env() controller.Env {
	env := m.agent.env()
	env.Ledger = m.ledger
	return env
}

// nameOf returns the name by which users know a node: the name that the site assigned, or else its hostname, which may
// not be unique, or else its short ID.
func (a *Agent) nameOf(id peer.ID) string {
	if m := a.member.Load(); m != nil {
		if name := roles.AssignedName(m.ledger.View(), site.NodeID(id)); name != "" {
			return name
		}
	}
	if f, ok := a.factCache.Get(id); ok && f.Hostname != "" {
		return f.Hostname
	}
	return identity.ShortID(id)
}
