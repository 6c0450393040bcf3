package roles

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// Keys of the membership records.
const (
	// KeyEnrolment is the key of the Enrolment record, which identifies the token that new nodes need.
	KeyEnrolment  = "enrolment"
	PrefixMember  = "member/"
	PrefixRemoved = "removed/" // former members
	PrefixRevoked = "revoked/"
)

// MemberKey returns the key of a node's MemberRecord.
func MemberKey(id NodeID) string { return PrefixMember + string(id) }

// RemovedKey returns the key of a node's Removed record.
func RemovedKey(id NodeID) string { return PrefixRemoved + string(id) }

// RevokedKey returns the key of a node's Revoked record.
func RevokedKey(id NodeID) string { return PrefixRevoked + string(id) }

// Member is an enrolled node.
type Member struct {
	ID       NodeID `json:"id"`
	Hostname string `json:"hostname"`
	// StaticRole is the role in the node's own configuration: None, Master or Worker.
	StaticRole Role `json:"static_role,omitempty"`
	// Serial is the machine's serial number, as it reports it, or "".
	Serial string `json:"serial,omitempty"`
	// MACs are the permanent addresses of its first NICs, as it reports them, separated by spaces.
	MACs string `json:"macs,omitempty"`
	// Amended means that the node has changed its Hostname or StaticRole since it joined.
	Amended bool `json:"amended,omitempty"`
	// Admission is why the node was admitted. The coordinator sets it, and it never changes.
	Admission Admission `json:"admission,omitempty"`
	// JoinIndex is the ledger index of the enrolment. All initial nodes have the same index.
	JoinIndex uint64 `json:"-"`
	// Removed members stay listed, so that their addresses are not reused. The planner ignores them.
	Removed bool `json:"-"`
}

// Amend returns the member after it has sent another request. It keeps the hardware that it joined with, so that a
// stolen worker cannot pose as the machine of another row.
func (m Member) Amend(request Member) Member {
	m.Amended = m.Amended || m.Hostname != request.Hostname || m.StaticRole != request.StaticRole
	m.Hostname, m.StaticRole = request.Hostname, request.StaticRole
	return m
}

// MemberRecord is the stored form of a Member. Request is the node's signed enrolment request; the other fields repeat
// its contents for readers.
type MemberRecord struct {
	Member
	Hardware       string `json:"hardware"`
	EnrolmentEpoch uint64 `json:"enrolment_epoch"`
	Request        []byte `json:"request"`
}

// MaxJoinRequestSize limits a member's request, in bytes. The request is stored permanently, including fields of newer
// versions.
const MaxJoinRequestSize = 2 << 10

func checkMember(c change[MemberRecord]) error {
	if err := c.checkNodeID(); err != nil {
		return err
	}
	switch now := EnrolmentEpoch(c.Before); {
	case IsRevoked(c.Before, c.node):
		return fmt.Errorf("%s was revoked", c.node)
	case IsRemoved(c.Before, c.node):
		return fmt.Errorf("%s was removed from the site; reset it to rejoin as a new node", c.node)
	case c.new.EnrolmentEpoch < now && !IsMember(c.Before, c.node):
		return fmt.Errorf("the token was rotated while %s enrolled; new nodes need the token of enrolment epoch %d",
			c.node, now)
	case len(c.new.Request) > MaxJoinRequestSize:
		return fmt.Errorf("the join request of %s has %d bytes; the limit is %d",
			c.node, len(c.new.Request), MaxJoinRequestSize)
	}
	request, err := c.Verifier.VerifyJoinRequest(c.node, c.new.Request)
	if err != nil {
		return fmt.Errorf("the join request of %s: %w", c.node, err)
	}
	if !c.created {
		request.Member = c.old.Amend(request.Member)
	}
	request.Admission = c.new.Admission
	if c.new.Member != request.Member || c.new.Hardware != request.Hardware {
		return fmt.Errorf("the member record of %s does not match its join request", c.node)
	}
	return checkAdmission(c)
}

func loadMember(s *State, e Entry, r *MemberRecord) {
	member := r.Member
	member.ID, member.JoinIndex = e.Node(), e.Index
	s.Members = append(s.Members, member)
}

// Removed marks a former member. The record and the node's address are kept permanently.
type Removed struct {
	Reason string `json:"reason"`
	// Role and RoleGeneration are the node's last values, without its renames. They identify former masters, which
	// still know the masters' secrets.
	Role           Role `json:"role,omitempty"`
	RoleGeneration int  `json:"role_generation,omitempty"`
	// Name is the node's former name, which another node may have by now.
	Name string `json:"name,omitempty"`
}

func checkRemoved(c change[Removed]) error {
	if err := c.checkNodeID(); err != nil {
		return err
	}
	if len(c.new.Reason) > maxReasonLength {
		return fmt.Errorf("the reason has %d bytes; the limit is %d", len(c.new.Reason), maxReasonLength)
	}
	return nil
}

func loadRemoved(s *State, e Entry, r *Removed) {
	id := e.Node()
	if r != nil && r.Name != "" {
		s.RemovedNames[id] = r.Name
	}
	if i := slices.IndexFunc(s.Members, func(m Member) bool { return m.ID == id }); i >= 0 {
		s.Members[i].Removed = true
	}
	removeFoundingMaster(s, id)
}

// removeFoundingMaster removes a node from the list of initial masters. The node may never have enrolled.
func removeFoundingMaster(s *State, id NodeID) {
	s.FoundingMasters = slices.DeleteFunc(s.FoundingMasters, func(master NodeID) bool { return master == id })
}

// Revoked marks a permanently revoked node. Hostname is the name of its Node object, which exists until Cleared is set.
type Revoked struct {
	Hostname string `json:"hostname,omitempty"`
	Reason   string `json:"reason,omitempty"`
	// Cleared is set once the node has been deleted from the cluster.
	Cleared bool `json:"cleared,omitempty"`
}

// maxRevokedTextLength limits the strings of a Revoked record, in bytes.
const maxRevokedTextLength = 256

// checkRevoked requires that a revocation is permanent and also rotates the token, because the node could otherwise
// rejoin with another key. A node cannot revoke itself or the last master. Afterwards only the coordinator may change
// the record, and only to set Cleared.
func checkRevoked(c change[Revoked]) error {
	if err := c.checkNodeID(); err != nil {
		return err
	}
	printable := func(text string) bool {
		return len(text) <= maxRevokedTextLength && utf8.ValidString(text) &&
			!strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) })
	}
	switch {
	case !c.created:
		c.old.Cleared = true
		if c.isFromCoordinator() && c.new == c.old {
			return nil
		}
		return fmt.Errorf("%s is already revoked", c.node)
	case c.Author == c.node:
		return errors.New("a node cannot revoke itself; use `muster node leave`")
	case !IsMember(c.Before, c.node) && !IsRemoved(c.Before, c.node):
		return fmt.Errorf("%s is not a member of the site", c.node)
	case !printable(c.new.Hostname) || !printable(c.new.Reason):
		return fmt.Errorf("each text field of a revocation must be one line of at most %d bytes", maxRevokedTextLength)
	case !c.writesKey(KeyEnrolment):
		return fmt.Errorf("revoking %s requires a token rotation in the same transaction",
			c.node)
	case len(Masters(c.After)) == 0:
		return fmt.Errorf("%s is the last master; the site would lose quorum without it", c.node)
	}
	return nil
}

func loadRevoked(s *State, e Entry, r *Revoked) {
	removeFoundingMaster(s, e.Node())
	if r == nil || r.Hostname == "" {
		return
	}
	s.RemovedNames[e.Node()] = r.Hostname
	if !r.Cleared {
		s.RevokedNames = append(s.RevokedNames, r.Hostname)
	}
}

// Enrolment counts the rotations of the site's token. The same transaction writes the token to SecretNetworkToken.
type Enrolment struct {
	Epoch uint64 `json:"epoch"`
	// Rotation is the name that a user gave to the last named rotation, so that a repeated request has no effect.
	Rotation  string    `json:"rotation,omitempty"`
	RotatedAt time.Time `json:"rotated_at,omitzero"` // wall-clock time, for display only
}

// checkEnrolment requires that the epoch increases by one, together with a new token.
func checkEnrolment(c change[Enrolment]) error {
	switch {
	case c.new.Epoch != c.old.Epoch+1:
		return fmt.Errorf("enrolment epoch %d is out of sequence: the current one is %d", c.new.Epoch, c.old.Epoch)
	case !c.writesKey(SecretKey(SecretNetworkToken)):
		return fmt.Errorf("enrolment epoch %d has no token", c.new.Epoch)
	}
	return nil
}

// EnrolmentEpoch returns how often the site's token was rotated.
func EnrolmentEpoch(v View) uint64 {
	r, _, _ := Read[Enrolment](v, KeyEnrolment) // checked when it was proposed
	return r.Value.Epoch
}

// IsRemoved reports whether a node was removed from the site.
func IsRemoved(v View, id NodeID) bool {
	_, removed := v.Get(RemovedKey(id))
	return removed
}

// IsRevoked reports whether a node was revoked.
func IsRevoked(v View, id NodeID) bool {
	_, revoked := v.Get(RevokedKey(id))
	return revoked
}

// HasLeft reports whether a node was removed or revoked.
func HasLeft(v View, id NodeID) bool { return IsRemoved(v, id) || IsRevoked(v, id) }

// IsMember reports whether a node enrolled in the site or took part in its bootstrap, and has not been removed or
// revoked since.
func IsMember(v View, id NodeID) bool {
	if HasLeft(v, id) {
		return false
	}
	if _, enrolled := v.Get(MemberKey(id)); enrolled {
		return true
	}
	genesis, _ := v.Genesis()
	return genesis.isFounder(id)
}

// Masters returns the sorted IDs of the masters. A node without a role yet counts if the genesis record lists it as a
// master.
func Masters(v View) []NodeID {
	var all []NodeID
	decided := map[NodeID]bool{}
	add := func(id NodeID) {
		if !HasLeft(v, id) {
			all = append(all, id)
		}
	}
	for id, r := range All[RoleRecord](v, PrefixRole) {
		if decided[id] = true; r.Role.IsMaster() {
			add(id)
		}
	}
	genesis, _ := v.Genesis()
	for _, text := range genesis.Masters {
		if id := NodeID(text); !decided[id] {
			add(id)
		}
	}
	slices.Sort(all)
	return all
}
