package settings

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Users are a site's remote users, by key.
type Users map[roles.NodeID]roles.User

// CurrentUsers returns the users in the ledger.
func CurrentUsers(view decisions.View) Users {
	return maps.Collect(roles.All[roles.User](view, roles.PrefixUser))
}

// ConfiguredUsers returns the entries of p2p.users.
func ConfiguredUsers(listed config.RemoteUsers) Users {
	users := Users{}
	for _, u := range listed {
		users[roles.NodeID(u.Key)] = roles.User{Name: u.Name, Level: roles.AccessLevel(u.Role)}
	}
	return users
}

// listedUsers returns the entries of p2p.users that may have access, and a warning for each of the others.
func listedUsers(view decisions.View, listed config.RemoteUsers) (users Users, warnings []string) {
	users = ConfiguredUsers(listed)
	for _, u := range listed {
		_, isKey := identity.Parse(u.Key)
		switch id := roles.NodeID(u.Key); {
		case !isKey, roles.IsMember(view, id), roles.IsRevoked(view, id):
			warnings = append(warnings, fmt.Sprintf("p2p.users: the key of %s is not a user's key, and is ignored", u.Name))
		case roles.IsFormerUser(view, id):
			warnings = append(warnings,
				fmt.Sprintf("p2p.users: the key of %s was removed, and stays so until you run `muster user add`", u.Name))
		default:
			continue
		}
		delete(users, roles.NodeID(u.Key))
	}
	return users, warnings
}

// List returns the value of p2p.users.
func (users Users) List() config.RemoteUsers {
	list := config.RemoteUsers{}
	for id, u := range users {
		list = append(list, config.RemoteUser{Name: u.Name, Role: string(u.Level), Key: string(id)})
	}
	slices.SortFunc(list, func(a, b config.RemoteUser) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Key, b.Key))
	})
	return list
}

// AddTo extends txn to make these the site's only users.
func (users Users) AddTo(view decisions.View, txn decisions.Txn) (_ decisions.Txn, err error) {
	current := CurrentUsers(view)
	for _, id := range slices.Sorted(maps.Keys(current)) {
		if _, stays := users[id]; stays {
			continue
		}
		if txn, err = RemoveUser(view, txn, id); err != nil {
			return txn, err
		}
	}
	for _, id := range slices.Sorted(maps.Keys(users)) {
		if users[id] == current[id] {
			continue
		}
		value, err := roles.EncodeRecord(users[id])
		if err != nil {
			return txn, err
		}
		txn = txn.Set(roles.UserKey(id), value)
		if roles.IsFormerUser(view, id) {
			txn = txn.Delete(roles.FormerUserKey(id))
		}
	}
	return txn, nil
}

// RemoveUser extends txn to replace a user with a tombstone. A key that is not a user gets one too, because an older
// configuration may list it.
func RemoveUser(view decisions.View, txn decisions.Txn, id roles.NodeID) (decisions.Txn, error) {
	if view.IndexOf(roles.UserKey(id)) > 0 {
		txn = txn.Delete(roles.UserKey(id))
	}
	tombstone, err := roles.EncodeRecord(roles.FormerUser{})
	return txn.Set(roles.FormerUserKey(id), tombstone), err
}
