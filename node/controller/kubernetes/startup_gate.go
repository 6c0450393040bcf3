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
	// confirmTimeout limits how long a returning node waits for confirmation that its role is unchanged.
	confirmTimeout = 15 * time.Second
	// extendedConfirmTimeout applies to a master that learns from non-masters that its ledger is behind. After a power
	// failure, the masters may boot later than the workers.
	extendedConfirmTimeout = time.Minute
)

// StartupGate delays K3s on a returning node until its role is confirmed, because a replaced node could disrupt the
// cluster. If no peer responds, the gate opens after a timeout.
type StartupGate struct {
	controller.Env

	Replica StartupLedger

	mu        sync.Mutex
	startedAt time.Time
	confirmed bool
}

// StartupLedger reports how current this node's copy of the ledger is. *ledger.Ledger implements it.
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
		g.Log.Warn("timed out confirming this node's role; continuing with the last known role", "waited", timeout)
		return condition.Condition{}
	}
	time.AfterFunc(left, g.Changed)
	return condition.TypeNodeStarting.Pending("Waiting for a master ({@masters}) to confirm that this node's role is still "+
		"current. The node will continue without confirmation after {timeout}.",
		"masters", condition.IDs(s.State.Masters()), "timeout", timeout)
}

// isCaughtUp reports whether another node has confirmed that this node's copy of the ledger is up to date. Contact with
// the coordinator is not enough: a voter that is still catching up may yet learn that it was replaced.
func isCaughtUp(s ledger.Status) bool { return s.HasQuorum && s.Lag == 0 && s.Upstream != "" }
