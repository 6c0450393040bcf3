package access

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// UserSync mirrors p2p.users into the ledger. It leaves alone the keys that `muster user add` has added or
// `muster user remove` has removed. Adding a listed key again with its listed role ends that override.
type UserSync struct {
	controller.Env

	Local   interface{ Applied() *config.Config }
	Secrets interface {
		Configuration(view decisions.View, slot string, isMaster bool) (trial.Document, error)
	}

	revision string             // the ID of the revision that users was read from
	users    config.RemoteUsers // cached, because reading it decrypts and parses the configuration
}

// Info implements [controller.Controller].
func (*UserSync) Info() controller.Info {
	return controller.Info{
		Name: "user-sync", Scope: controller.Coordinator, Period: time.Minute,
		Description: "Adds, updates and removes the users in `p2p.users`.",
	}
}

// ConfiguredUsers returns the records for p2p.users, by key.
func ConfiguredUsers(users config.RemoteUsers) map[roles.NodeID]roles.User {
	all := map[roles.NodeID]roles.User{}
	for _, u := range users {
		all[roles.NodeID(u.Key)] = roles.User{Name: u.Name, Level: roles.AccessLevel(u.Role), Configured: true}
	}
	return all
}

// Reconcile implements [controller.Controller].
func (u *UserSync) Reconcile(ctx context.Context, s *site.Snapshot) (problems condition.List, err error) {
	users, err := u.configured(s)
	// Omitting p2p.users removes nobody, because that is a likely mistake, and would lock everyone out.
	if users == nil || !s.State.Roles[s.Self].IsMaster() {
		return nil, err
	}
	wanted := ConfiguredUsers(users)
	for id, user := range roles.All[roles.User](s.View, roles.PrefixUser) {
		if _, listed := wanted[id]; user.Configured && !listed {
			err = errors.Join(err, u.commit(ctx, s, id, nil, "removed user "+user.Name))
		}
	}
	for _, id := range slices.Sorted(maps.Keys(wanted)) {
		user := wanted[id]
		current, exists := roles.LookupUser(s.View, id)
		followsList := current.Configured || (current.Overrides && current.Level == user.Level)
		isManual := (exists && !followsList) || roles.IsFormerUser(s.View, id)
		if _, valid := identity.Parse(string(id)); !valid {
			problems = append(problems, condition.ConfigWarning.New("warning", "p2p.users: invalid key for "+user.Name))
		} else if !isManual && current != user {
			event := fmt.Sprintf("added user %s with the role %s", user.Name, user.Level)
			err = errors.Join(err, u.commit(ctx, s, id, &user, event))
		}
	}
	return problems, err
}

// configured returns the users of the site's last good configuration or, if it never had one, of this node's file. A
// configuration on trial does not count, nor does the file of a coordinator that was installed from old media.
func (u *UserSync) configured(s *site.Snapshot) (config.RemoteUsers, error) {
	c := s.Configuration
	if c.Target == "" {
		return u.Local.Applied().P2P.Users, nil
	}
	if id := c.Slots[c.LastGood].ID(); id != u.revision && id != "" {
		doc, err := u.Secrets.Configuration(s.View, c.LastGood, false)
		if err != nil || doc.Text == nil {
			return nil, err
		}
		u.revision, u.users = id, config.RemoteUsersOf(doc.Text)
	}
	return u.users, nil
}

// commit writes a user's record, or deletes it if user is nil.
func (u *UserSync) commit(ctx context.Context, s *site.Snapshot, id roles.NodeID, user *roles.User, event string) error {
	key := roles.UserKey(id)
	txn := site.IfUnchanged(s.View, key, roles.FormerUserKey(id))
	if user == nil {
		txn = txn.Delete(key)
	} else {
		value, err := roles.EncodeRecord(*user)
		if err != nil {
			return err
		}
		txn = txn.Set(key, value)
	}
	switch _, err := u.Ledger.Propose(ctx, txn); {
	case errors.Is(err, ledger.ErrConflict): // the change triggers another run
	case err != nil:
		return fmt.Errorf("apply p2p.users: %w", err)
	default:
		u.Event("user", event, "p2p.users")
	}
	return nil
}
