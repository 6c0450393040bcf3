package kubernetes

import (
	"cmp"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

const (
	// askFirst bounds how long a node that comes back waits for anybody to tell it whether it is still what
	// it was (history S12).
	askFirst = 15 * time.Second
	// askLonger is for a master that hears from others than masters that it has missed something: after a power failure
	// the masters may start later than workers.
	askLonger = time.Minute
)

// Confirmation lets a node that came back hear whether it is still what it was, before it starts what another cluster
// might trip over. With nobody there to ask it goes on after a bounded time.
type Confirmation struct {
	Ledger  Confirmer
	Name    func(roles.NodeID) string
	Changed func()
	Log     *slog.Logger

	mu        sync.Mutex
	begun     time.Time
	confirmed bool
}

// Confirmer knows how current this node's copy of the decisions is; *ledger.Ledger does.
type Confirmer interface {
	IsCoordinator() bool
	Status() ledger.Status
}

// Wait says what this node waits for, "" once it may go on.
func (c *Confirmation) Wait(s *site.Snapshot) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.begun.IsZero() {
		c.begun = time.Now()
	}
	status := c.Ledger.Status()
	if c.confirmed = c.confirmed || c.Ledger.IsCoordinator() || confirms(status); c.confirmed {
		return ""
	}
	patience := askFirst
	if status.UnverifiedIndex > 0 {
		patience = askLonger
	}
	left := patience - time.Since(c.begun)
	if left <= 0 {
		c.confirmed = true
		c.Log.Warn("nobody answered whether this node is still what it was, going on", "waited", patience)
		return ""
	}
	time.AfterFunc(left, c.Changed)
	return fmt.Sprintf("waiting for one of the masters %s to confirm that this node is still what it was (%s more, then it goes on alone)",
		MasterNames(s.State, c.Name), left.Round(time.Second))
}

// confirms tells whether another node has said that this copy lacks nothing. A voter that merely hears its coordinator
// has not caught up yet, and may find that it was replaced.
func confirms(s ledger.Status) bool { return s.HasQuorum && s.Lag == 0 && s.Upstream != "" }

// MasterNames names the masters in a sentence.
func MasterNames(state roles.State, name func(roles.NodeID) string) string {
	return cmp.Or(strings.Join(roles.SortedNames(state.Masters(), name), ", "), "none is known")
}
