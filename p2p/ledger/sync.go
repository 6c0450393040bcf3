package ledger

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/p2p/identity"
)

// syncRequest asks the coordinator how far the decisions have come.
type syncRequest struct {
	Version int  `json:"version"`
	Site    Site `json:"site"`
}

type syncResponse struct {
	Version     int    `json:"version"`
	Index       uint64 `json:"index,omitempty"`
	RetryReason string `json:"retry_reason,omitempty"` // why nothing can be said
}

// Sync returns nil when the local copy holds everything that was decided before Sync was called. A majority of the
// masters has then confirmed, after the call, who coordinates; nothing is written. It is what a lease rests on: what
// the copy says after Sync was still true when Sync was called.
//
// Errors: ErrNoQuorum when nobody could say within ctx or Timing.ProposeAttemptTimeout, ErrClosed.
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
	var resp syncResponse
	if err := call(ctx, p.cfg.Host, c, protocolSync, syncRequest{Version: 1, Site: p.site}, &resp); err != nil {
		return fmt.Errorf("sync: %w (ask %s: %w)", ErrNoQuorum, identity.ShortID(c), err)
	}
	if resp.Version != 1 || resp.RetryReason != "" {
		return fmt.Errorf("sync: %w (%s: %.200s)", ErrNoQuorum, identity.ShortID(c), resp.RetryReason)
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
	return fmt.Errorf("sync: %w (decision %d is not here yet)", ErrNoQuorum, index)
}

// handleSync answers Sync of another node.
func (p *proposer) handleSync(ctx context.Context, req syncRequest) syncResponse {
	if req.Version != 1 || req.Site != p.site {
		return syncResponse{Version: 1, RetryReason: fmt.Sprintf("the question is for %v, this is %v", req.Site, p.site)}
	}
	index, err := p.leader.readIndex(ctx)
	if err != nil {
		return syncResponse{Version: 1, RetryReason: err.Error()}
	}
	return syncResponse{Version: 1, Index: index}
}
