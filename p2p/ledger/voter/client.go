package voter

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
)

// client wraps Raft and tracks its outstanding requests.
type client struct {
	*raft.Raft
	isDiskHung func() bool // see Config
	inFlight   sync.WaitGroup

	mu     sync.Mutex
	closed bool // no new requests are accepted
}

// doRequest makes a Raft request and waits for its result. Close waits for all requests before it shuts Raft down,
// because the future of a committed but unapplied entry would never complete afterwards. While Raft runs, every future
// completes, at the latest when the leader lease expires. See [verification] for the exception.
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

func (c *client) isLeader() bool { return c.State() == raft.Leader && !c.standsAside() }

// standsAside reports whether Raft's state is stale, because it waits for the disk while the other voters go on.
func (c *client) standsAside() bool {
	return c.isDiskHung != nil && c.isDiskHung() && len(c.servers()) > 1
}

// servers returns the Raft configuration.
func (c *client) servers() []raft.Server {
	f := c.GetConfiguration()
	if f.Error() != nil {
		return nil // never set for this future
	}
	return f.Configuration().Servers
}

// close rejects new requests. Outstanding ones continue.
func (c *client) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
}
