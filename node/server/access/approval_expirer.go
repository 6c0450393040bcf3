package access

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// ApprovalExpirer counts down the TTL of unused approvals, and removes expired ones. Its state lasts for one term.
type ApprovalExpirer struct {
	controller.Env

	counted time.Duration // the part of the term that was already deducted
}

// Reconcile updates all approvals in one transaction, once for each [roles.ApprovalTTLStep].
func (x *ApprovalExpirer) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	steps := int((time.Since(s.LeaderSince) - x.counted) / roles.ApprovalTTLStep)
	if steps < 1 {
		return controller.Result{}, x.withdrawApprovals(ctx, s.View)
	}
	txn, err := expireApprovals(s.View, steps)
	if err != nil {
		return controller.Result{}, err
	}
	if len(txn.Ops) > 0 {
		_, err := x.Ledger.Propose(ctx, txn)
		if errors.Is(err, ledger.ErrConflict) {
			return controller.Result{}, nil // an approval was added or used, which triggers another run
		}
		if err != nil {
			return controller.Result{}, fmt.Errorf("count down the approvals: %w", err)
		}
	}
	x.counted += time.Duration(steps) * roles.ApprovalTTLStep
	return controller.Result{}, nil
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
