package node

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/relay"
	"github.com/muster-edge/muster/p2p/roster"
	"github.com/muster-edge/muster/roles"
)

// initRelays creates the listener for calls through p2p.relays. It connects to nothing until its controller runs.
func (a *Agent) initRelays() error {
	specs, err := a.opts.Config.P2P.Relays.Specs()
	if err != nil {
		return fmt.Errorf("p2p.relays: %w", err)
	}
	a.relayListener = relay.NewListener(relay.Client{Key: a.identity}, specs, a.changed.Notify)
	a.relays = &network.RelayRegistrar{Listener: a.relayListener, Node: &relayNode{agent: a}}
	a.loadFallbackUsers()
	return nil
}

// relayNode implements [network.RelayNode].
type relayNode struct {
	agent *Agent

	summary      api.Summary
	summarizedAt time.Time
	counter      uint64
	pending      chan api.Summary // set while a summary is being computed
}

// summaryInterval limits how often a change of the site's summary is announced to the relays.
const summaryInterval = 15 * time.Second

func (n *relayNode) MasterPresence() (isMaster, seesMaster bool) {
	self := roles.NodeID(n.agent.identity.ID().String())
	alive := n.agent.alivePeers()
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

// RelayRegistration names the site's users as callers, or without a ledger the fallback users.
func (n *relayNode) RelayRegistration(ctx context.Context) relay.Registration {
	users := maps.All(*n.agent.fallbackUsers.Load())
	if m := n.agent.member.Load(); m != nil && !m.ledger.IsRebuilding() {
		users = roles.All[roles.User](m.ledger.View(), roles.PrefixUser)
	}
	own := n.agent.tokens.Current()
	r := relay.Registration{
		Tag: own.SiteKey().Tag(), Proof: roster.Prove(own, n.agent.identity.ID()), Counter: n.summaryCounter(ctx),
	}
	for user := range users {
		if id, ok := identity.Parse(string(user)); ok {
			r.Callers = append(r.Callers, id)
		}
	}
	return r
}

// summaryCounter returns a number that changes with the site's summary. It is random, because a relay could guess the
// summary from a hash.
func (n *relayNode) summaryCounter(ctx context.Context) uint64 {
	if time.Since(n.summarizedAt) < summaryInterval {
		return n.counter
	}
	s := n.awaitSummary(ctx)
	for i, r := range s.Conditions { // arguments and messages contain durations
		s.Conditions[i] = condition.Report{Condition: condition.Condition{Code: r.Code, Template: r.Template, Node: r.Node}}
	}
	if !reflect.DeepEqual(s, n.summary) {
		n.summary = s
		n.counter = uint64(rand.Uint32())
	}
	n.summarizedAt = time.Now()
	return n.counter
}

// summaryTimeout is how long a summary may take before the agent counts as hung.
const summaryTimeout = 5 * time.Second

// awaitSummary returns the zero value while the summary hangs, as on a hung disk. That changes the counter, so a laptop
// that watches the relay calls the site instead of showing its last state.
func (n *relayNode) awaitSummary(ctx context.Context) api.Summary {
	if n.pending == nil {
		result := make(chan api.Summary, 1)
		n.pending = result
		n.agent.forwarders.Go(func() {
			s, _ := n.agent.summary(ctx, nil) // never fails
			result <- s
		})
	}
	select {
	case s := <-n.pending:
		n.pending = nil
		return s
	case <-time.After(summaryTimeout):
		return api.Summary{}
	}
}

// RecentRelays implements [configuration.Node].
func (m *siteMember) RecentRelays() []string { return m.agent.relays.RecentRelays() }

// ReachesRelay implements [assessment.NetworkObserver].
func (o observer) ReachesRelay(keys []string) bool {
	isListed := func(key string) bool { return slices.Contains(keys, key) }
	return o.agent.relays.IsStandby() || slices.ContainsFunc(o.agent.relays.ConnectedRelays(), isListed)
}
