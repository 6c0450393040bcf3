// Package controller defines the agent's controllers, and the loop that runs them.
//
// A controller owns one aspect of the node or the site. Its [Reconciler] reads an immutable [site.Snapshot], acts through
// its [Env] and small interfaces that it declares itself, and returns a [Result]. The reconcilers are in the subpackages.
// Package node lists them as [Controller] values, from which docs/reference/controllers.md is generated.
package controller

import (
	"context"
	"log/slog"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// Reconciler does a controller's work.
type Reconciler interface {
	// Reconcile takes the next steps toward the desired state. It must be idempotent. The loop never calls it
	// concurrently with itself. After an error, the loop stores the result too, reports the error and retries.
	Reconcile(ctx context.Context, s *site.Snapshot) (Result, error)
}

// Result is the outcome of one run. The loop keeps it until the next run, or until the node leaves the controller's scope.
type Result struct {
	// Conditions are what is wrong or pending.
	Conditions condition.List
	// Facts assigns the controller's part of the node's facts. Other goroutines call it, so it must use only values that
	// no longer change. If it is nil, the facts of the previous run remain.
	Facts func(*site.Facts)
	// Next, if set, is the longest time until the next run. A controller sets it while it waits for something.
	Next time.Duration
}

// ReportedFacts returns facts in which only the result's part is set.
func (r Result) ReportedFacts() *site.Facts {
	var f site.Facts
	if r.Facts != nil {
		r.Facts(&f)
	}
	return &f
}

// Controller tells the loop where and when to run a reconciler. Every controller runs when the ledger, this node's facts
// or its K3s change.
type Controller struct {
	// Name appears in logs and conditions. It is lower case, with hyphens.
	Name       string
	Reconciler Reconciler
	Scope      Scope
	Input      Input
	// Period is the time between two runs while nothing changes. Zero means [DefaultPeriod].
	Period time.Duration
	// MinInterval is the minimum time between two runs. If it is zero, the pause is derived from the duration of the
	// last run.
	MinInterval time.Duration
	// WatchesStaging also starts a run when image staging makes progress.
	WatchesStaging bool
	// WatchesPeers must be set if the reconciler can learn of other nodes' facts, liveness or connections by other
	// means than its snapshot. TestControllers_DeclareAccessToPeers checks that. See [Loop.Peers].
	WatchesPeers bool
	// Disruptive marks a controller that restarts, evicts or rolls back. It would take a shutdown for a failure, so
	// [Loop.StopDisruptive] ends it.
	Disruptive bool
	// Close, if set, is called after the last run.
	Close func()
}

const (
	// DefaultPeriod suits a controller that gets work only from a change of its inputs.
	DefaultPeriod = time.Minute
	// ProbeInterval is the MinInterval of controllers that probe the machine.
	ProbeInterval = 2 * time.Second
)

// Scope determines on which nodes a controller runs. The zero value is every node.
type Scope struct {
	// Name describes those nodes in the documentation.
	Name string
	// Includes reports whether this node is one of them now.
	Includes func(*site.Snapshot) bool
}

// The common scopes.
var (
	Masters     = Scope{"masters", (*site.Snapshot).IsMaster}
	Coordinator = Scope{"coordinator", (*site.Snapshot).IsCoordinator}
)

// Input selects the snapshot that a controller needs.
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
	// Ledger is nil for the controllers that also run outside a site.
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
	// Changed makes the loop run all controllers and publish the node's facts again. It announces a change that no
	// [Result] carries, such as one that an API call made.
	Changed()
	// NodeName returns the name by which users know a node.
	NodeName(id roles.NodeID) string
}

// Func returns a reconciler without state, which calls reconcile with its one dependency, such as an [Env].
func Func[D any](reconcile func(context.Context, D, *site.Snapshot) (Result, error), dependency D) Reconciler {
	return function[D]{reconcile, dependency}
}

type function[D any] struct {
	reconcile  func(context.Context, D, *site.Snapshot) (Result, error)
	dependency D
}

func (f function[D]) Reconcile(ctx context.Context, s *site.Snapshot) (Result, error) {
	return f.reconcile(ctx, f.dependency, s)
}

// PerTerm returns a reconciler that starts again from a copy of initial with each of this node's terms as coordinator,
// and whenever the node returns to the controller's scope. What it observed before may be outdated by then.
func PerTerm[T any, P reconcilerPointer[T]](initial T) Reconciler {
	return &perTerm[T, P]{initial: initial, current: initial}
}

type reconcilerPointer[T any] interface {
	*T
	Reconciler
}

type perTerm[T any, P reconcilerPointer[T]] struct {
	initial, current T
	leaderSince      time.Time
}

func (p *perTerm[T, P]) Reconcile(ctx context.Context, s *site.Snapshot) (Result, error) {
	if !s.LeaderSince.Equal(p.leaderSince) {
		p.leaderSince = s.LeaderSince
		p.reset()
	}
	return P(&p.current).Reconcile(ctx, s)
}

func (p *perTerm[T, P]) reset() { p.current = p.initial }
