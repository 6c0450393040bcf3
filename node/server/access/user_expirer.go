package access

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// UserExpirer counts down the TTL of each user and each unused approval on the coordinator, and removes expired ones.
type UserExpirer struct {
	controller.Env

	leaderSince time.Time     // start of this node's leadership
	counted     time.Duration // time since then that was already deducted
}

// Info implements [controller.Controller].
func (*UserExpirer) Info() controller.Info {
	return controller.Info{
		Name: "user-expiry", Scope: controller.Coordinator, Period: time.Minute,
		Description: "Counts down the TTL of remote users and of unused approvals, and removes expired ones.",
	}
}

// Reconcile updates all users in one transaction, once for each [roles.UserTTLStep].
func (x *UserExpirer) Reconcile(ctx context.Context, s *site.Snapshot) (condition.List, error) {
	if !x.leaderSince.Equal(s.LeaderSince) {
		x.leaderSince, x.counted = s.LeaderSince, 0
	}
	steps := int((time.Since(s.LeaderSince) - x.counted) / roles.UserTTLStep)
	if steps < 1 {
		return nil, x.withdrawApprovals(ctx, s.View)
	}
	tombstone, err := roles.EncodeRecord(roles.FormerUser{})
	if err != nil {
		return nil, err
	}
	var txn decisions.Txn
	var expired []string
	for _, e := range s.View.List(roles.PrefixUser) {
		user, err := roles.Decode[roles.User](e)
		if err != nil {
			return nil, err
		}
		if user.Value.Configured {
			continue
		}
		txn = txn.If(e.Key, e.Index)
		if user.Value.TTLSteps -= steps; user.Value.TTLSteps < 1 {
			txn, expired = txn.Delete(e.Key), append(expired, user.Value.Name)
			if user.Value.Overrides {
				txn = txn.Set(roles.FormerUserKey(roles.NodeID(strings.TrimPrefix(e.Key, roles.PrefixUser))), tombstone)
			}
			continue
		}
		value, err := user.Encode()
		if err != nil {
			return nil, err
		}
		txn = txn.Set(e.Key, value)
	}
	if txn, err = expireApprovals(s.View, txn, steps); err != nil {
		return nil, err
	}
	if len(txn.Ops) > 0 {
		_, err := x.Ledger.Propose(ctx, txn)
		if errors.Is(err, ledger.ErrConflict) {
			return nil, nil // a user was added or removed, which triggers another run
		}
		if err != nil {
			return nil, fmt.Errorf("update user expiry: %w", err)
		}
	}
	x.counted += time.Duration(steps) * roles.UserTTLStep
	for _, name := range expired {
		x.Event("user", "removed user "+name, "access expired")
	}
	return nil, nil
}

// expireApprovals adds the countdown of all approvals to txn.
func expireApprovals(view decisions.View, txn decisions.Txn, steps int) (decisions.Txn, error) {
	for _, e := range view.List(roles.PrefixApproval) {
		approval, err := roles.Decode[roles.Approval](e)
		if err != nil {
			return txn, err
		}
		txn = txn.If(e.Key, e.Index)
		if approval.Value.TTLSteps -= steps; approval.Value.TTLSteps < 1 {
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
func (x *UserExpirer) withdrawApprovals(ctx context.Context, view decisions.View) error {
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
