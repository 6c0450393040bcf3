package ledger

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/p2p/identity"
)

// syncRequest requests the coordinator's read index.
type syncRequest struct {
	Version int  `json:"version"`
	Site    Site `json:"site"`
}

type syncResponse struct {
	Version     int    `json:"version"`
	Index       uint64 `json:"index,omitempty"`
	RetryReason string `json:"retry_reason,omitempty"` // why no index is available
}

// Sync is a linearizable read barrier. It returns nil once the local replica holds everything that was committed before
// the call. A quorum confirms the coordinator after the call starts, and nothing is written. State
// read after Sync is at least as recent as the start of the call.
//
// It returns ErrNoQuorum if there is no confirmation within ctx or Timing.ProposeAttemptTimeout, a *DivergedError, or
// ErrClosed.
func (p *proposer) Sync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.Timing.ProposeAttemptTimeout)
	defer cancel()
	defer context.AfterFunc(p.tasks.Ctx, cancel)()
	if p.raftNode.IsCoordinator() {
		index, err := p.leader.readIndex(ctx)
		if err != nil {
			return fmt.Errorf("sync: %w", err)
		}
		return p.waitCaughtUp(ctx, index)
	}
	c, known := p.follower.Coordinator()
	if !known || c == p.self() {
		return fmt.Errorf("sync: %w (no coordinator is known)", ErrNoQuorum)
	}
	committed := p.Index()
	var resp syncResponse
	if err := call(ctx, p.cfg.Host, c, protocolSync, syncRequest{Version: 1, Site: p.site}, &resp); err != nil {
		return fmt.Errorf("sync: %w (query %s: %w)", ErrNoQuorum, identity.ShortID(c), err)
	}
	if resp.Version != 1 || resp.RetryReason != "" {
		return fmt.Errorf("sync: %w (%s: %.200s)", ErrNoQuorum, identity.ShortID(c), resp.RetryReason)
	}
	if resp.Index < committed {
		return fmt.Errorf("sync: %w", &DivergedError{Coordinator: c, Index: committed})
	}
	return p.waitCaughtUp(ctx, resp.Index)
}

func (p *proposer) waitCaughtUp(ctx context.Context, index uint64) error {
	if c, ok := p.follower.Coordinator(); ok {
		if err := p.follower.waitForIndex(ctx, index, c); err == nil {
			return nil
		}
	}
	if p.tasks.Ctx.Err() != nil {
		return fmt.Errorf("sync: %w", ErrClosed)
	}
	if p.Index() >= index {
		return nil
	}
	return fmt.Errorf("sync: %w (index %d is not yet replicated to this node)", ErrNoQuorum, index)
}

// handleSync serves another node's Sync.
func (p *proposer) handleSync(ctx context.Context, req syncRequest) syncResponse {
	if req.Version != 1 || req.Site != p.site {
		return syncResponse{Version: 1, RetryReason: fmt.Sprintf("the request is for %v, but this node belongs to %v",
			req.Site, p.site)}
	}
	index, err := p.leader.readIndex(ctx)
	if err != nil {
		return syncResponse{Version: 1, RetryReason: err.Error()}
	}
	return syncResponse{Version: 1, Index: index}
}
