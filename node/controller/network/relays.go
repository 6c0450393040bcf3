package network

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/relay"
)

// masterSilence is how long a node other than a master waits for a master before it registers with the relays itself.
const masterSilence = time.Minute

// relayMemory is how long a relay counts as working after the node was last connected to it. It covers a reconnection,
// but not an outage, during which configuration changes on the LAN must still succeed.
const relayMemory = 5 * time.Minute

// RelayRegistrar registers a master, or a node that sees no master, with the relays in `p2p.relays`. That includes
// nodes without a site. Users reach the other nodes through a master.
type RelayRegistrar struct {
	Listener RelayListener
	Node     RelayNode

	masterSeenAt time.Time
	standby      atomic.Bool // the node has relays, but does not need to register

	mu          sync.Mutex
	connectedAt map[string]time.Time // when each relay was last seen connected, by key
}

// RelayListener maintains the connections to the relays; *relay.Listener implements it.
type RelayListener interface {
	Register(relay.Registration)
	Unregister()
	Status() []relay.Status
}

// RelayNode is what the registrar needs to know about the node. It must work without a site.
type RelayNode interface {
	// MasterPresence reports whether this node is a master, and whether any master is alive.
	MasterPresence() (isMaster, seesMaster bool)
	RelayRegistration(context.Context) relay.Registration
}

// Reconcile implements [controller.Reconciler].
func (r *RelayRegistrar) Reconcile(ctx context.Context, _ *site.Snapshot) (controller.Result, error) {
	isMaster, seesMaster := r.Node.MasterPresence()
	if seesMaster || r.masterSeenAt.IsZero() {
		r.masterSeenAt = time.Now()
	}
	standby := !isMaster && time.Since(r.masterSeenAt) < masterSilence
	if r.standby.Store(standby && seesMaster); standby {
		r.Listener.Unregister()
		return controller.Result{}, nil
	}
	r.Listener.Register(r.Node.RelayRegistration(ctx))
	r.recordConnections()
	var all condition.List
	for _, s := range r.Listener.Status() {
		if s.Err != nil {
			all = append(all, condition.RelayUnreachable.New("relay", s.Relay.Address, "error", sanitize.Line(s.Err.Error())))
		}
	}
	if r.State() == api.RelayUnreachable {
		all = append(condition.NoRelayConnected.New().List(), all...)
	}
	return controller.Result{Conditions: all}, nil
}

// State returns the state of the node's relays.
func (r *RelayRegistrar) State() api.RelayState {
	if r.IsStandby() {
		return api.RelayStandby
	}
	return RelayStateOf(r.Listener.Status())
}

// RelayStateOf summarises the connections of a listener.
func RelayStateOf(relays []relay.Status) api.RelayState {
	switch {
	case len(relays) == 0:
		return api.RelayNone
	case slices.ContainsFunc(relays, func(s relay.Status) bool { return s.Connected }):
		return api.RelayConnected
	case slices.ContainsFunc(relays, func(s relay.Status) bool { return s.Err != nil }):
		return api.RelayUnreachable
	}
	return api.RelayConnecting
}

// ConnectedRelays returns the keys of the relays at which the node is registered.
func (r *RelayRegistrar) ConnectedRelays() (keys []string) {
	for _, s := range r.Listener.Status() {
		if s.Connected {
			keys = append(keys, s.Relay.Key())
		}
	}
	return keys
}

// RecentRelays returns the keys of the relays at which the node is registered, or was within the last few minutes.
func (r *RelayRegistrar) RecentRelays() []string {
	r.recordConnections()
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.connectedAt, func(_ string, at time.Time) bool { return time.Since(at) > relayMemory })
	return slices.Sorted(maps.Keys(r.connectedAt))
}

func (r *RelayRegistrar) recordConnections() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.connectedAt == nil {
		r.connectedAt = map[string]time.Time{}
	}
	for _, key := range r.ConnectedRelays() {
		r.connectedAt[key] = time.Now()
	}
}

// IsStandby reports whether the node stays away from its relays because users can reach it through a master.
func (r *RelayRegistrar) IsStandby() bool { return r.standby.Load() }
