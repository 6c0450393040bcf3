package ledger

import (
	"context"
	"encoding/json"
	"log/slog"

	"github.com/libp2p/go-libp2p/core/network"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p"
)

// Proposals and questions that a node has in hand for others. A voter passes on those of many.
const (
	maxInFlight        = 64
	maxInFlightPerPeer = 16
)

// taskGroup is what a ledger has in hand. All of it ends before the ledger is closed.
type taskGroup struct {
	*p2p.TaskGroup

	log      *slog.Logger
	inbound  p2p.MessageLimiter // questions and proposals of others, until they are read
	inFlight *p2p.Limiter       // those that are being answered
}

func newTaskGroup(log *slog.Logger) *taskGroup {
	return &taskGroup{
		TaskGroup: p2p.NewTaskGroup(context.Background()), log: log,
		inbound: p2p.NewMessageLimiter(), inFlight: p2p.NewLimiter(maxInFlight, maxInFlightPerPeer),
	}
}

// serve makes a stream handler that ends, with its stream, when the ledger does.
func (g *taskGroup) serve(fn streamHandler) func(network.Stream) {
	return g.WrapHandler(func(s network.Stream) {
		if err := fn(g.Ctx, s); err != nil {
			g.log.Debug("ledger stream ended", "protocol", s.Protocol(), "peer", s.Conn().RemotePeer(), "error", err)
			_ = s.Reset() // the error is the news
			return
		}
		_ = s.Close() // the answer is on its way; the other side reads to its end
	})
}

// read reads the one message that a peer has for this node.
func (g *taskGroup) read(s network.Stream, message any) error {
	return g.inbound.Read(s, maxMessageSize, func(raw []byte) error {
		return json.Unmarshal(raw, message) // what is signed in it is as it came
	})
}

const busyReason = "too many questions in hand"

// rpcHandler reads one question and answers it; busy is for a peer that has asked too much already.
func rpcHandler[Q, A any](g *taskGroup, handle func(context.Context, Q) A, busy A) streamHandler {
	return func(ctx context.Context, s network.Stream) error {
		var req Q
		if err := g.read(s, &req); err != nil {
			return err
		}
		release, ok := g.inFlight.Acquire(s.Conn().RemotePeer())
		if !ok {
			return wire.WriteMessage(s, busy)
		}
		defer release()
		return wire.WriteMessage(s, handle(ctx, req))
	}
}
