package roles

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// PrefixUser is where the people are that a site answers, by their keys.
const PrefixUser = "user/"

// UserKey is where the User lies that has a key.
func UserKey(id NodeID) string { return PrefixUser + string(id) }

// AccessLevel is what an operator may ask of the nodes of a site.
type AccessLevel string

const (
	LevelViewer   AccessLevel = "viewer"   // looks, and changes nothing
	LevelOperator AccessLevel = "operator" // also keeps the site running: restarts, names, pauses
	LevelAdmin    AccessLevel = "admin"    // also says who belongs to the site, and reads its secrets
)

// AccessLevels are all of them, each with what those before it may.
var AccessLevels = []AccessLevel{LevelViewer, LevelOperator, LevelAdmin}

// Includes tells whether who has r may do what takes need. What is no right includes nothing, and nothing includes it.
func (r AccessLevel) Includes(need AccessLevel) bool {
	minLevel := slices.Index(AccessLevels, need)
	return minLevel >= 0 && slices.Index(AccessLevels, r) >= minLevel
}

// User is a person whom the site answers, from a machine that is no node and never has the token.
type User struct {
	Name  string      `json:"name"`
	Level AccessLevel `json:"level"`
	// TTLSteps is for how long, in UserTTLStep. The coordinator counts it down on its own clock, and deletes the record
	// when nothing is left: no wall clocks are compared. A change of coordinators costs a step at most.
	TTLSteps int `json:"ttl_steps"`
	// AddedBy is the master that let the operator in.
	AddedBy NodeID `json:"added_by"`
}

const (
	// UserTTLStep is small beside any end that a person has in mind, and a decision an hour costs a site nothing.
	UserTTLStep = time.Hour
	// MaxUserTTL is a year: a key that nobody needs any more ends by itself.
	MaxUserTTL = 366 * 24 * time.Hour
	// MaxUsers bounds what is counted down in one transaction.
	MaxUsers = 64
)

// UserTTLSteps is what TTLSteps has to be for an operator to stay that long at least: the first step may be over at once.
func UserTTLSteps(ttl time.Duration) int {
	return int((ttl+UserTTLStep-1)/UserTTLStep) + 1
}

// checkUser lets masters say who is an operator, and the coordinator count the time down.
func checkUser(c change[User]) error {
	if !c.Verifier.IsNodeID(c.node) {
		return fmt.Errorf("%.64q is not the ID of an operator's key, as `muster login` prints it", string(c.node))
	}
	next, older := c.new, c.old
	older.TTLSteps = next.TTLSteps
	countsDown := next == older && next.TTLSteps > 0 && next.TTLSteps < c.old.TTLSteps
	if !c.created && c.isFromCoordinator() && countsDown {
		return nil
	}
	switch {
	case IsMember(c.After, c.node) || IsRevoked(c.After, c.node):
		return fmt.Errorf("%s is a node of this site, and no operator", c.node)
	case !IsLabel(next.Name) || next.Name == "root":
		return fmt.Errorf("an operator's name is made of lower-case letters, digits and inner hyphens, and not %.64q",
			next.Name)
	case !slices.Contains(AccessLevels, next.Level):
		return fmt.Errorf("%.32q is not what an operator may be: viewer, operator or admin", next.Level)
	case next.TTLSteps < 1 || next.TTLSteps > UserTTLSteps(MaxUserTTL):
		return fmt.Errorf("an operator stays for %s at most", MaxUserTTL)
	case next.AddedBy != c.Author:
		return errors.New("an operator's record names the master that let the operator in")
	case len(c.After.List(PrefixUser)) > MaxUsers:
		return fmt.Errorf("a site has %d operators at most", MaxUsers)
	}
	return nil
}

// LookupUser returns the operator whose key that is, false for anybody else.
func LookupUser(v View, id NodeID) (User, bool) {
	r, exists, err := Read[User](v, UserKey(id))
	return r.Value, exists && err == nil
}
