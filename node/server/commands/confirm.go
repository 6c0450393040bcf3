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

// Recovery returns the recovery that started this node's generation.
func (o *Commands) Recovery(context.Context, api.None) (api.Recovery, error) {
	recovery, recovered := ledger.LastRecovery(o.Ledger.View())
	if !recovered {
		return api.Recovery{}, fmt.Errorf("%w: %w. Ask the node on which you ran `muster ledger recover`",
			api.ErrRefused, ledger.ErrNotRecovered)
	}
	return api.Recovery{
		Site: recovery.Site, Generation: recovery.Generation, Node: recovery.By, Hostname: o.name(roles.NodeID(recovery.By)),
	}, nil
}

// ConfirmRecovery stores a signature that makes all nodes follow this node's generation.
func (o *Commands) ConfirmRecovery(ctx context.Context, asked api.Confirmation) (api.None, error) {
	if _, err := o.master("confirm a recovery"); err != nil {
		return nil, err
	}
	if err := o.Ledger.Confirm(ctx, asked.Signature); err != nil {
		return nil, undecided(err)
	}
	generation := generations.Format(o.Ledger.Site().Generation)
	o.Event("recovery", "generation "+generation+" is confirmed", "asked by "+api.CallerOf(ctx).Name)
	return nil, nil
}

// FollowRecovery makes this node alone follow the generation that the named node has started.
func (o *Commands) FollowRecovery(ctx context.Context, asked api.FollowRequest) (api.Recovery, error) {
	by, err := site.PeerOf(roles.NodeID(asked.Node))
	if err != nil {
		return api.Recovery{}, api.Misused(fmt.Errorf("%q is not a peer ID", asked.Node))
	}
	generation, err := o.Generation.Confirm(ctx, by)
	return api.Recovery{Site: o.Ledger.Site().ID, Generation: generation, Node: by.String(), Hostname: o.Name(by)}, err
}
