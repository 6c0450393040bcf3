package commands

import (
	"context"
	"fmt"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

// Approve makes a node eligible for promotion to master. Approving a node twice changes nothing.
func (o *Commands) Approve(ctx context.Context, asked api.ApprovalRequest) (api.Approval, error) {
	s, err := o.master("approve a node")
	if err != nil {
		return api.Approval{}, err
	}
	id, err := find(s, asked.Node, o.Name)
	if err != nil {
		return api.Approval{}, err
	}
	approved, node := api.Approval{ID: id.String(), Hostname: o.Name(id)}, site.NodeID(id)
	if roles.IsApproved(s.View, node) {
		return approved, nil
	}
	record := roles.Record[roles.Approval]{Value: roles.Approval{By: api.CallerOf(ctx).Name}}
	if err := commit(ctx, o, roles.ApprovalKey(node), record); err != nil {
		return api.Approval{}, fmt.Errorf("approve %s: %w", approved.Hostname, err)
	}
	o.Event("decision", approved.Hostname+" is approved for promotion to master", "asked by "+record.Value.By)
	return approved, nil
}
