package voter

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
)

// client is Raft, with a count of what it was asked and has not answered.
type client struct {
	*raft.Raft
	inFlight sync.WaitGroup

	mu     sync.Mutex
	closed bool // Raft is asked nothing any more
}

// doRequest makes a request to Raft and waits for the answer, and Close waits for that before it shuts Raft down: what was
// committed but not applied by then would never be answered. While Raft runs everything is, at the latest when the
// coordinator's lease ends.
func doRequest[F raft.Future](c *client, request func() F) (F, error) {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		var none F
		return none, raft.ErrRaftShutdown
	}
	c.inFlight.Add(1)
	c.mu.Unlock()
	defer c.inFlight.Done()
	f := request()
	return f, f.Error()
}

func (c *client) apply(command []byte, timeout time.Duration) (decisions.Result, error) {
	f, err := doRequest(c, func() raft.ApplyFuture { return c.Apply(command, timeout) })
	if err != nil {
		return decisions.Result{}, err
	}
	r, _ := f.Response().(decisions.Result)
	return r, nil
}

func (c *client) isLeader() bool { return c.State() == raft.Leader }

// servers are all that Raft counts with.
func (c *client) servers() []raft.Server {
	f := c.GetConfiguration()
	if f.Error() != nil {
		return nil // never set for this future
	}
	return f.Configuration().Servers
}

// close has nothing more asked. What was asked may take until it is answered.
func (c *client) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
}
