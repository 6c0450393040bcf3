package controllertest

import (
	"log/slog"
	"slices"
	"sync"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// Event is an event that a controller recorded.
type Event struct {
	Kind, Message, Reason string
	Conditions            condition.List
}

// Agent is a [controller.Agent] that records its calls. The zero value is ready, and names each node by its ID.
type Agent struct {
	// Names, if set, replaces node IDs.
	Names func(roles.NodeID) string

	mu      sync.Mutex
	events  []Event
	changes int
}

// Env returns an environment with a new Agent and no log. ledger may be nil.
func Env(ledger site.Proposer) controller.Env { return new(Agent).Env(ledger) }

// Env returns an environment with this agent and no log. ledger may be nil.
func (a *Agent) Env(ledger site.Proposer) controller.Env {
	return controller.Env{Agent: a, Log: slog.New(slog.DiscardHandler), Ledger: ledger}
}

// Event implements [controller.Agent].
func (a *Agent) Event(kind, message, reason string, conditions ...condition.Condition) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.events = append(a.events, Event{kind, message, reason, conditions})
}

// Changed implements [controller.Agent].
func (a *Agent) Changed() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.changes++
}

// NodeName implements [controller.Agent].
func (a *Agent) NodeName(id roles.NodeID) string {
	if a.Names == nil {
		return string(id)
	}
	return a.Names(id)
}

// Events returns the recorded events, oldest first.
func (a *Agent) Events() []Event {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.events)
}

// Changes returns how often Changed was called.
func (a *Agent) Changes() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.changes
}
