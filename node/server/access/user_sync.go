package access

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/roles"
)

// UserSync gives the users of [roles.Settings] their records. It leaves alone the keys that `muster user add` has added,
// and those that were removed. Adding a listed key again with its listed role ends that override.
type UserSync struct{ controller.Env }

// Info implements [controller.Controller].
func (*UserSync) Info() controller.Info {
	return controller.Info{
		Name: "user-sync", Scope: controller.Coordinator, Period: time.Minute,
		Description: "Adds and updates the users in `p2p.users`.",
	}
}

// Reconcile implements [controller.Controller].
func (u *UserSync) Reconcile(ctx context.Context, s *site.Snapshot) (problems condition.List, err error) {
	wanted := s.Settings.Users
	for _, id := range slices.Sorted(maps.Keys(wanted)) {
		user := wanted[id]
		current, exists := roles.LookupUser(s.View, id)
		followsList := current.Configured || (current.Overrides && current.Level == user.Level)
		isManual := (exists && !followsList) || roles.IsFormerUser(s.View, id)
		if _, valid := identity.Parse(string(id)); !valid {
			problems = append(problems, condition.ConfigWarning.New("warning", "p2p.users: invalid key for "+user.Name))
		} else if !isManual && current != user {
			event := fmt.Sprintf("added user %s with the role %s", user.Name, user.Level)
			err = errors.Join(err, u.commit(ctx, s, id, user, event))
		}
	}
	return problems, err
}

// commit writes a user's record.
func (u *UserSync) commit(ctx context.Context, s *site.Snapshot, id roles.NodeID, user roles.User, event string) error {
	value, err := roles.EncodeRecord(user)
	if err != nil {
		return err
	}
	txn := site.IfUnchanged(s.View, roles.UserKey(id), roles.FormerUserKey(id)).Set(roles.UserKey(id), value)
	switch _, err := u.Ledger.Propose(ctx, txn); {
	case errors.Is(err, ledger.ErrConflict): // the change triggers another run
	case err != nil:
		return fmt.Errorf("apply p2p.users: %w", err)
	default:
		u.Event("user", event, "p2p.users")
	}
	return nil
}
