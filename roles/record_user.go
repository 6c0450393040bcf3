package roles

import (
	"fmt"
	"slices"
)

// PrefixUser is the key prefix of the remote users, who are identified by their keys.
const PrefixUser = "user/"

// UserKey returns the key of a User record.
func UserKey(id NodeID) string { return PrefixUser + string(id) }

// PrefixFormerUser is the key prefix of the tombstones of removed users.
const PrefixFormerUser = "former_user/"

// FormerUserKey returns the key of a FormerUser record.
func FormerUserKey(id NodeID) string { return PrefixFormerUser + string(id) }

// FormerUser is the tombstone of a key that an admin has removed. It overrides p2p.users, so that an older
// configuration cannot restore the access. Adding the user again deletes it.
type FormerUser struct{}

// IsFormerUser reports whether a key has a tombstone.
func IsFormerUser(v View, id NodeID) bool {
	_, exists := v.Get(FormerUserKey(id))
	return exists
}

func checkFormerUser(c change[FormerUser]) error {
	if _, exists := c.After.Get(UserKey(c.node)); exists {
		return fmt.Errorf("%s is still a user", c.node)
	}
	return c.checkNodeID()
}

// AccessLevel is a user's RBAC role.
type AccessLevel string

const (
	LevelViewer   AccessLevel = "viewer"   // read-only access
	LevelOperator AccessLevel = "operator" // also day-to-day operations: restarts, names, pauses
	LevelAdmin    AccessLevel = "admin"    // also membership and secrets
)

// AccessLevels lists all levels in ascending order. Each includes the ones before it.
var AccessLevels = []AccessLevel{LevelViewer, LevelOperator, LevelAdmin}

// Includes reports whether r grants at least need. It is false if either level is invalid.
func (r AccessLevel) Includes(need AccessLevel) bool {
	minLevel := slices.Index(AccessLevels, need)
	return minLevel >= 0 && slices.Index(AccessLevels, r) >= minLevel
}

// User is an entry of p2p.users. It grants remote access from a machine that is not a node and never has the token.
type User struct {
	Name  string      `json:"name"`
	Level AccessLevel `json:"level"`
}

// MaxUsers is limited so that one transaction can replace all users.
const MaxUsers = 64

func checkUser(c change[User]) error {
	if !c.Verifier.IsNodeID(c.node) {
		return fmt.Errorf("%.64q is not a user key ID; `muster login` prints one", string(c.node))
	}
	switch next := c.new; {
	case IsMember(c.After, c.node) || IsRevoked(c.After, c.node):
		return fmt.Errorf("%s is a node of this site and cannot be a user", c.node)
	case !IsLabel(next.Name) || next.Name == "root":
		return fmt.Errorf("invalid user name %.64q: use lower-case letters, digits and inner hyphens",
			next.Name)
	case !slices.Contains(AccessLevels, next.Level):
		return fmt.Errorf("invalid user role %.32q: use viewer, operator or admin", next.Level)
	case len(c.After.List(PrefixUser)) > MaxUsers:
		return fmt.Errorf("a site can have at most %d users", MaxUsers)
	case IsFormerUser(c.After, c.node):
		return fmt.Errorf("%s was removed; only `muster user add` restores its access", c.node)
	}
	return nil
}

// LookupUser returns the user with the given ID, or false if there is none.
func LookupUser(v View, id NodeID) (User, bool) {
	r, exists, err := Read[User](v, UserKey(id))
	return r.Value, exists && err == nil
}

// Admins returns the IDs of the users who are admins, sorted.
func Admins(v View) (ids []NodeID) {
	for id, user := range All[User](v, PrefixUser) {
		if user.Level == LevelAdmin {
			ids = append(ids, id)
		}
	}
	return ids
}
