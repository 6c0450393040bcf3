package voter

import (
	"errors"

	"github.com/hashicorp/raft"
)

// Raft v1.7.3 handles a heartbeat on the connection's goroutine, so that a slow disk does not delay the response. That
// handler changes the term, the state and the leader without synchronizing with Raft's main goroutine. A deposed leader
// can then append an entry in its successor's term, which makes the logs diverge (hashicorp/raft#695). A voter can also
// end up as a candidate that remembers a leader, and reject every other candidate for as long as that leader is down.
//
// The transport therefore never calls that handler. It passes heartbeats to the main goroutine, like all other RPCs.

// SetHeartbeatHandler implements [raft.Transport]. It installs handleHeartbeat in place of Raft's handler.
func (t *transport) SetHeartbeatHandler(func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(t.handleHeartbeat)
}

// Consumer implements [raft.Transport].
func (t *transport) Consumer() <-chan raft.RPC { return t.incoming }

// handleHeartbeat queues a heartbeat for Raft. It responds to one of the current term itself, because Raft may be
// waiting for the disk. The response only confirms that this voter has not voted in a later term, and Raft raises its
// term before it votes.
func (t *transport) handleHeartbeat(rpc raft.RPC) {
	req, ok := rpc.Command.(*raft.AppendEntriesRequest)
	if r := t.raft.Load(); ok && r != nil && req.Term == r.CurrentTerm() {
		rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: req.RPCHeader, Term: req.Term, Success: true}, nil)
		// Raft still needs the heartbeat, or it would start an election. A second response is discarded.
		rpc.RespChan = make(chan raft.RPCResponse, 1)
	}
	select {
	case t.heartbeats <- rpc:
	default: // waiting would hold one more connection for each retry, for as long as the disk is full
		rpc.Respond(nil, errors.New("an earlier heartbeat is still queued"))
	}
}

// forwardRPCs passes heartbeats and all other RPCs to Raft's main goroutine, until shutdown.
func (t *transport) forwardRPCs() {
	for {
		var rpc raft.RPC
		select {
		case rpc = <-t.NetworkTransport.Consumer():
			t.admitCandidate(rpc)
		case rpc = <-t.heartbeats:
		case <-t.ctx.Done():
			return
		}
		select {
		case t.incoming <- rpc:
		case <-t.ctx.Done():
			return
		}
	}
}
