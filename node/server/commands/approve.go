package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

// Approve lets pending or future machines join, or withdraws an unused approval. It replaces an earlier approval of the
// same kind.
func (c *Commands) Approve(ctx context.Context, req api.ApprovalRequest) (api.Approval, error) {
	s, err := c.requireMaster("approve a machine")
	if err != nil {
		return api.Approval{}, err
	}
	result := api.Approval{ID: req.ID, Machines: req.Machines, Hours: req.Hours}
	key := roles.KeyLANApproval
	if req.ID != "" {
		node := roles.NodeID(req.ID)
		if err := checkApprovable(s, node); err != nil {
			return api.Approval{}, err
		}
		result.IsMember = roles.IsMember(s.View, node)
		if result.IsMember {
			return result, nil
		}
		key = roles.ApprovalKey(node)
		result.Machines = 1
	}
	record, exists, err := roles.Read[roles.Approval](s.View, key)
	if err != nil {
		return api.Approval{}, err
	}
	if req.Hours == 0 || result.Machines == 0 {
		result.Machines = 0
		result.Hours = 0
		if exists {
			err = c.propose(ctx, site.IfUnchanged(s.View, key).Delete(key))
		}
	} else {
		next := roles.Approval{
			By: cmp.Or(api.CallerOf(ctx).Name, "root"), User: api.CallerOf(ctx).Key,
			Machines: result.Machines, TTLSteps: roles.ApprovalTTLSteps(time.Duration(req.Hours) * time.Hour),
			Epoch: roles.EnrolmentEpoch(s.View),
		}
		if req.Add {
			next.Machines = next.Machines + record.Value.Machines
			next.TTLSteps = max(next.TTLSteps, record.Value.TTLSteps)
		}
		record.Value = next
		result.Machines = next.Machines
		err = commit(ctx, c, key, record)
	}
	if err != nil {
		return api.Approval{}, fmt.Errorf("change the approval: %w", err)
	}
	c.Event("enrolled", result.String(), requestedBy(ctx))
	if req.ID != "" && result.Machines > 0 && c.mayHaveForgottenToken(s, req.ID) {
		result.MaxTokenAge = token.MaxPreviousNetworks
	}
	return result, nil
}

// mayHaveForgottenToken reports whether a machine's silence can be due to a token that the site no longer knows.
func (c *Commands) mayHaveForgottenToken(s *site.Snapshot, id string) bool {
	hasID := func(m p2p.PendingMachine) bool { return m.ID.String() == id }
	return roles.EnrolmentEpoch(s.View) > token.MaxPreviousNetworks && !slices.ContainsFunc(c.Pending.List(), hasID)
}

// checkApprovable returns an error if node is no ID, or cannot join. Names are not accepted, because a pending machine
// chooses its own.
func checkApprovable(s *site.Snapshot, node roles.NodeID) error {
	switch _, isID := identity.Parse(string(node)); {
	case !isID:
		return api.UsageError(errors.New(
			"a machine is approved by its full ID, which `muster nodes` and the machine's console show"))
	case roles.HasLeft(s.View, node):
		return fmt.Errorf("%w: %s has left the site. Run `muster os reset` on the machine, and approve its new ID",
			api.ErrRefused, node)
	}
	return nil
}
