package shutdown

import (
	"bufio"
	"cmp"
	"context"
	"io"
	"time"

	"github.com/libp2p/go-libp2p/core/protocol"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/roles"
)

// Protocol carries a master's order to shut down. The node responds with a report once its applications have stopped, and
// keeps its other pods running until the master closes the stream.
const Protocol protocol.ID = "/muster/shutdown/1"

type order struct {
	Timeout time.Duration `json:"timeout"` // as in [api.ShutdownRequest]
}

type report struct {
	Problem string `json:"problem,omitempty"`
}

const (
	maxMessageSize = 16 << 10
	// connectTimeout is how long a master tries to reach a node.
	connectTimeout = 10 * time.Second
	// answerTimeout is how long after the order's timeout the nodes stop waiting for each other.
	answerTimeout = 15 * time.Second
)

// Stream is a stream of [Protocol].
type Stream interface {
	io.ReadWriteCloser
	SetDeadline(time.Time) error
}

// Mesh opens streams to members.
type Mesh interface {
	// Open fails if the member is not connected, and requests a connection for the next attempt.
	Open(ctx context.Context, to roles.NodeID) (Stream, error)
}

// send orders a node to shut down, and returns what went wrong, or "". The stream stays open until ctx ends.
func (c *Controller) send(ctx context.Context, to roles.NodeID, o order) string {
	connecting, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	stream, err := c.Mesh.Open(connecting, to)
	for err != nil && process.Sleep(connecting, time.Second) == nil {
		stream, err = c.Mesh.Open(connecting, to)
	}
	if err != nil {
		return "it is unreachable, and was not shut down"
	}
	context.AfterFunc(ctx, func() { _ = stream.Close() }) // the node has its own deadline
	deadline, _ := ctx.Deadline()
	var r report
	err = cmp.Or(stream.SetDeadline(deadline), wire.WriteMessage(stream, o),
		wire.ReadMessage(bufio.NewReader(stream), maxMessageSize, &r))
	if err != nil {
		return "it did not answer, and may still be running: " + sanitize.Line(err.Error())
	}
	return sanitize.Line(r.Problem)
}

// Serve carries out the order on a stream, if this node's copy of the ledger has its sender as a master.
func (c *Controller) Serve(from roles.NodeID, stream Stream) {
	defer stream.Close()
	if s, _ := c.Site.Snapshot(); !s.State.Roles[from].IsMaster() || roles.HasLeft(s.View, from) {
		c.Log.Warn("ignoring an order to shut down from a node that is not a master", "peer", from)
		return
	}
	in := bufio.NewReader(stream)
	var o order
	err := cmp.Or(stream.SetDeadline(time.Now().Add(connectTimeout)), wire.ReadMessage(in, maxMessageSize, &o))
	if err != nil || o.Timeout < api.MinShutdownTimeout || o.Timeout > api.MaxShutdownTimeout {
		c.Log.Warn("ignoring an invalid order to shut down", "peer", from, "error", err)
		return
	}
	deadline := time.Now().Add(o.Timeout + answerTimeout)
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	r := report{c.stopApplications(ctx, o.Timeout, scopeSite, c.NodeName(from))}
	if cmp.Or(stream.SetDeadline(deadline), wire.WriteMessage(stream, r)) == nil {
		_, _ = in.ReadByte() // it returns when the master closes the stream, or is lost
	}
}
