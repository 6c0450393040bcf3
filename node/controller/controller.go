// Package controller defines the Controller interface and the loop that runs controllers.
//
// A controller owns one aspect of the node or the site, and reconciles it with the ledger and the facts. It reads an
// immutable [site.Snapshot], acts through its [Env] and small interfaces that it declares itself, and returns
// conditions. The controllers are in the subpackages. Package node wires them together, and docs/reference/controllers.md lists
// them.
package controller

import (
	"context"
	"log/slog"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// Controller reconciles one aspect of the node or the site.
type Controller interface {
	Info() Info
	// Reconcile takes the next steps toward the desired state, and returns what is wrong or pending. It must be
	// idempotent. The loop never calls it concurrently with itself, and retries after an error.
	Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error)
}

// Poller is a [Controller] that at times must run more often than its period, which then costs an idle node nothing.
type Poller interface {
	// IsPolling reports whether the next run is due after [PollInterval]. The loop calls it after each run.
	IsPolling() bool
}

// PollInterval is the pause between the runs of a [Poller] while it polls.
const PollInterval = time.Second

// Idler is a [Controller] that at times has nothing to do until one of its inputs changes, for example on a worker. It
// then runs every [IdlePeriod], instead of once per period.
type Idler interface {
	// IsIdle reports whether the passage of time alone cannot give the controller work. The loop calls it after each
	// run that returned neither conditions nor an error, with the same snapshot.
	IsIdle(s *site.Snapshot) bool
}

// IdlePeriod is the period of an idle [Idler], and of a [Coordinator] controller on other nodes.
const IdlePeriod = time.Minute

// Info is what a controller declares about itself. It is constant.
type Info struct {
	// Name appears in logs and conditions. It is lower case, with hyphens.
	Name string
	// Description is one sentence for docs/reference/controllers.md.
	Description string
	Scope       Scope
	// Period is the time between two runs while nothing changes. A change starts a run earlier.
	Period time.Duration
	// MinInterval is the minimum time between two runs. If it is zero, the pause is derived from the duration of the
	// last run.
	MinInterval time.Duration
	// PollInterval, if set, replaces [PollInterval] for a [Poller].
	PollInterval time.Duration
	Input        Input
	// WatchesStaging also triggers a run when image staging makes progress. Controllers that do not set it ignore those
	// updates.
	WatchesStaging bool
	// WatchesPeers must be set if the controller can learn of other nodes' facts, liveness or connections by other
	// means than its snapshot. TestControllers_DeclareAccessToPeers checks that. See [Loop.Peers].
	WatchesPeers bool
}

// TakesSnapshot reports whether the controller is given a snapshot.
func (i Info) TakesSnapshot() bool { return i.Scope != Machine && i.Input != NoSnapshot }

// ProbeInterval is the MinInterval of controllers that probe the machine.
const ProbeInterval = 2 * time.Second

// Scope determines when a controller runs.
type Scope string

const (
	// Machine controllers run whether or not the machine has joined a site. Their snapshot is nil.
	Machine Scope = "machine"
	// Member controllers run on every node of a site.
	Member Scope = "member"
	// Coordinator controllers run only while the node is the coordinator. [site.Snapshot.LeaderSince] changes with
	// each term.
	Coordinator Scope = "coordinator"
)

// Input selects the snapshot that a site's controller needs.
type Input int

const (
	// CompleteSnapshot pauses the controller while a ledger record cannot be decoded.
	CompleteSnapshot Input = iota
	// PartialSnapshot runs the controller on the records that can be decoded.
	PartialSnapshot
	// NoSnapshot passes nil, for controllers that must not wait for the disk.
	NoSnapshot
)

// Env is the environment that all controllers share. They embed it.
type Env struct {
	Agent

	Log *slog.Logger
	// Ledger is nil for [Machine] controllers.
	Ledger site.Proposer
}

// Names returns the names of nodes, for rendering conditions in events and errors.
func (e Env) Names() condition.Names {
	return func(id string) string { return e.NodeName(roles.NodeID(id)) }
}

// Agent is the part of the agent that every controller may use. Its methods are safe for concurrent use.
type Agent interface {
	// Event adds to the node's event log, and notifies webhooks. The kinds are listed in package config. conditions
	// are those that the event announces, if any.
	Event(kind, message, reason string, conditions ...condition.Condition)
	// Changed makes the loop run all controllers and publish the node's facts again.
	Changed()
	// NodeName returns the name by which users know a node.
	NodeName(id roles.NodeID) string
}

// Func returns a controller that calls reconcile.
func Func(info Info, reconcile func(context.Context, *site.Snapshot) (condition.List, error)) Controller {
	return funcController{info, reconcile}
}

type funcController struct {
	info      Info
	reconcile func(context.Context, *site.Snapshot) (condition.List, error)
}

func (c funcController) Info() Info { return c.info }

func (c funcController) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	return c.reconcile(ctx, s)
}
