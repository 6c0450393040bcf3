package identity

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

// MembershipStatus is what the ledger says about an identity.
type MembershipStatus int

const (
	StatusUnknown MembershipStatus = iota // no record: a newcomer, if it knows the token
	StatusMember                          // enrolled
	StatusRevoked                         // thrown out; it stays out, token or not
	StatusUser                            // a person's key: no node, and never with the token
)

func (s MembershipStatus) String() string {
	switch s {
	case StatusUnknown:
		return "unknown"
	case StatusMember:
		return "member"
	case StatusRevoked:
		return "revoked"
	case StatusUser:
		return "operator"
	}
	return fmt.Sprintf("Standing(%d)", int(s))
}

// MaxUnexpected bounds the nodes that are not known to be members, of which a
// liar can invent any number. A newcomer's news may be ahead of the decision
// that let it in.
const MaxUnexpected = 128

// TooManyUnexpected tells whether a node that is new is one too many beside those
// that are held, which it may change.
func TooManyUnexpected(id peer.ID, known []peer.ID, expected func(peer.ID) bool) bool {
	return len(known) >= MaxUnexpected && !expected(id) && len(slices.DeleteFunc(known, expected)) >= MaxUnexpected
}

// ErrRevoked means that the peer's identity is revoked here.
var ErrRevoked = errors.New("the identity is revoked")

// ErrConflict means that somebody else holds this node's key: a disk was
// cloned, or a key was stolen.
var ErrConflict = errors.New("another node holds the same identity")

// ConflictTTL is how long a conflict counts after it was last seen: two
// announcements on the most crowded LAN, and twenty times as long as each of two
// holders needs to publish its facts anew.
const ConflictTTL = 20 * time.Minute
