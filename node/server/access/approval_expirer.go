package access

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// ApprovalExpirer counts down the TTL of each unused approval on the coordinator, and removes expired ones.
type ApprovalExpirer struct {
	controller.Env

	leaderSince time.Time     // start of this node's leadership
	counted     time.Duration // time since then that was already deducted
}

// Info implements [controller.Controller].
func (*ApprovalExpirer) Info() controller.Info {
	return controller.Info{
		Name: "approval-expiry", Scope: controller.Coordinator, Period: time.Minute,
		Description: "Counts down the TTL of unused approvals, and removes expired ones.",
	}
}

// Reconcile updates all approvals in one transaction, once for each [roles.ApprovalTTLStep].
func (x *ApprovalExpirer) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	if !x.leaderSince.Equal(s.LeaderSince) {
		x.leaderSince = s.LeaderSince
		x.counted = 0
	}
	steps := int((time.Since(s.LeaderSince) - x.counted) / roles.ApprovalTTLStep)
	if steps < 1 {
		return nil, x.withdrawApprovals(ctx, s.View)
	}
	txn, err := expireApprovals(s.View, steps)
	if err != nil {
		return nil, err
	}
	if len(txn.Ops) > 0 {
		_, err := x.Ledger.Propose(ctx, txn)
		if errors.Is(err, ledger.ErrConflict) {
			return nil, nil // an approval was added or used, which triggers another run
		}
		if err != nil {
			return nil, fmt.Errorf("count down the approvals: %w", err)
		}
	}
	x.counted += time.Duration(steps) * roles.ApprovalTTLStep
	return nil, nil
}

// expireApprovals returns the countdown of all approvals.
func expireApprovals(view decisions.View, steps int) (decisions.Txn, error) {
	var txn decisions.Txn
	for _, e := range view.List(roles.PrefixApproval) {
		approval, err := roles.Decode[roles.Approval](e)
		if err != nil {
			return txn, err
		}
		txn = txn.If(e.Key, e.Index)
		approval.Value.TTLSteps -= steps
		if approval.Value.TTLSteps < 1 {
			txn = txn.Delete(e.Key)
			continue
		}
		value, err := approval.Encode()
		if err != nil {
			return txn, err
		}
		txn = txn.Set(e.Key, value)
	}
	return txn, nil
}

// withdrawApprovals deletes the approvals of users who are no longer admins, who could otherwise return as a node.
func (x *ApprovalExpirer) withdrawApprovals(ctx context.Context, view decisions.View) error {
	var txn decisions.Txn
	for _, e := range view.List(roles.PrefixApproval) {
		approval, err := roles.Decode[roles.Approval](e)
		if err != nil {
			return err
		}
		if user := approval.Value.User; user != "" && !slices.Contains(roles.Admins(view), user) {
			txn = txn.If(e.Key, e.Index).Delete(e.Key)
		}
	}
	if len(txn.Ops) == 0 {
		return nil
	}
	if _, err := x.Ledger.Propose(ctx, txn); err != nil {
		return fmt.Errorf("withdraw the approvals of a former admin: %w", err)
	}
	return nil
}
