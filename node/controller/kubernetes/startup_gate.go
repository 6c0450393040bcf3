package kubernetes

import (
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
)

const (
	// confirmTimeout bounds how long a node that comes back waits for anybody to tell it whether it is still what
	// it was (history S12).
	confirmTimeout = 15 * time.Second
	// extendedConfirmTimeout is for a master that hears from others than masters that it has missed something: after a power failure
	// the masters may start later than workers.
	extendedConfirmTimeout = time.Minute
)

// StartupGate lets a node that came back hear whether it is still what it was, before it starts what another cluster
// might trip over. With nobody there to ask it goes on after a bounded time.
type StartupGate struct {
	controller.Env

	Replica StartupLedger

	mu        sync.Mutex
	startedAt time.Time
	confirmed bool
}

// StartupLedger knows how current this node's copy of the decisions is; *ledger.Ledger does.
type StartupLedger interface {
	IsCoordinator() bool
	Status() ledger.Status
}

// BlockedReason returns a condition until the node is confirmed or the timeout expires.
func (g *StartupGate) BlockedReason(s *site.Snapshot) condition.Condition {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.startedAt.IsZero() {
		g.startedAt = time.Now()
	}
	status := g.Replica.Status()
	if g.confirmed = g.confirmed || g.Replica.IsCoordinator() || isCaughtUp(status); g.confirmed {
		return condition.Condition{}
	}
	timeout := confirmTimeout
	if status.UnverifiedIndex > 0 {
		timeout = extendedConfirmTimeout
	}
	left := timeout - time.Since(g.startedAt)
	if left <= 0 {
		g.confirmed = true
		g.Log.Warn("nobody answered whether this node is still what it was, going on", "waited", timeout)
		return condition.Condition{}
	}
	time.AfterFunc(left, g.Changed)
	return condition.RoleUnconfirmed.New("masters", condition.IDs(s.State.Masters()), "timeout", timeout)
}

// isCaughtUp tells whether another node has said that this copy lacks nothing. A voter that merely hears its coordinator
// has not caught up yet, and may find that it was replaced.
func isCaughtUp(s ledger.Status) bool { return s.HasQuorum && s.Lag == 0 && s.Upstream != "" }
