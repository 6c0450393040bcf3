package commands

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/generations"
	"github.com/muster-edge/muster/roles"
)

// Recovery returns the recovery that started this node's ledger generation.
func (c *Commands) Recovery(context.Context, api.Empty) (api.Recovery, error) {
	recovery, recovered := ledger.LastRecovery(c.Ledger.View())
	if !recovered {
		return api.Recovery{}, fmt.Errorf("%w: %w. Use the node on which you ran `muster site recover`",
			api.ErrRefused, ledger.ErrNotRecovered)
	}
	return api.Recovery{
		Site: recovery.Site, Generation: recovery.Generation, Node: recovery.By, Hostname: c.NodeName(roles.NodeID(recovery.By)),
	}, nil
}

// ConfirmRecovery stores a signature that makes all nodes switch to this node's ledger generation.
func (c *Commands) ConfirmRecovery(ctx context.Context, req api.Confirmation) (api.Empty, error) {
	if _, err := c.requireMaster("confirm a recovery"); err != nil {
		return nil, err
	}
	if err := c.Ledger.Confirm(ctx, req.Signature); err != nil {
		return nil, wrapLedgerError(err)
	}
	generation := generations.Format(c.Ledger.Site().Generation)
	c.Event("recovery", "generation "+generation+" is confirmed", requestedBy(ctx))
	return nil, nil
}

// FollowRecovery switches only this node to the ledger generation that the named node has started.
func (c *Commands) FollowRecovery(ctx context.Context, req api.FollowRequest) (api.Recovery, error) {
	by, err := site.PeerOf(roles.NodeID(req.Node))
	if err != nil {
		return api.Recovery{}, api.UsageError(fmt.Errorf("%q is not a peer ID", req.Node))
	}
	generation, err := c.Generation.Confirm(ctx, by)
	return api.Recovery{Site: c.Ledger.Site().ID, Generation: generation, Node: by.String(), Hostname: c.peerName(by)}, err
}
