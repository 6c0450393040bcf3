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
	maxInHand       = 64
	maxInHandOfPeer = 16
)

// work is what a ledger has in hand. All of it ends before the ledger is closed.
type work struct {
	*p2p.Tasks

	log    *slog.Logger
	coming p2p.MessageLimiter // questions and proposals of others, until they are read
	inHand *p2p.Limiter       // those that are being answered
}

func newWork(log *slog.Logger) *work {
	return &work{
		Tasks: p2p.NewTasks(context.Background()), log: log,
		coming: p2p.NewMessageLimiter(), inHand: p2p.NewLimiter(maxInHand, maxInHandOfPeer),
	}
}

// serve makes a stream handler that ends, with its stream, when the ledger does.
func (w *work) serve(fn streamHandler) func(network.Stream) {
	return w.Serve(func(s network.Stream) {
		if err := fn(w.Ctx, s); err != nil {
			w.log.Debug("ledger stream ended", "protocol", s.Protocol(), "peer", s.Conn().RemotePeer(), "error", err)
			_ = s.Reset() // the error is the news
			return
		}
		_ = s.Close() // the answer is on its way; the other side reads to its end
	})
}

// read reads the one message that a peer has for this node.
func (w *work) read(s network.Stream, message any) error {
	return w.coming.Read(s, maxMessage, func(raw []byte) error {
		return json.Unmarshal(raw, message) // what is signed in it is as it came
	})
}

const tooMany = "too many questions in hand"

// answering reads one question and answers it; busy is for a peer that has asked too much already.
func answering[Q, A any](w *work, answer func(context.Context, Q) A, busy A) streamHandler {
	return func(ctx context.Context, s network.Stream) error {
		var question Q
		if err := w.read(s, &question); err != nil {
			return err
		}
		release, ok := w.inHand.Acquire(s.Conn().RemotePeer())
		if !ok {
			return wire.WriteMessage(s, busy)
		}
		defer release()
		return wire.WriteMessage(s, answer(ctx, question))
	}
}
