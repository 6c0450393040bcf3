package roles

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Records about who belongs to the site.
const (
	// KeyEnrolment is by which of the site's tokens newcomers are let in.
	KeyEnrolment  = "enrolment"
	PrefixMember  = "member/"
	PrefixRemoved = "removed/" // nodes that are members no more
	PrefixRevoked = "revoked/"
)

// MemberKey is where a node's MemberRecord lies.
func MemberKey(id NodeID) string { return PrefixMember + string(id) }

// RemovedKey is where a node's Removed lies.
func RemovedKey(id NodeID) string { return PrefixRemoved + string(id) }

// RevokedKey is where a node's Revoked lies.
func RevokedKey(id NodeID) string { return PrefixRevoked + string(id) }

// Member is a node that was let in.
type Member struct {
	ID       NodeID `json:"id"`
	Hostname string `json:"hostname"`
	// StaticRole is the role that the node's own configuration asks for: None, Master or Worker.
	StaticRole Role `json:"static_role,omitempty"`
	// JoinIndex is the ledger index of the enrolment. Founders share one.
	JoinIndex uint64 `json:"-"`
	// Removed members stay listed, so that their addresses stay theirs. Nothing is decided about them.
	Removed bool `json:"-"`
	// Approved reports whether the member has an [Approval].
	Approved bool `json:"-"`
}

// MemberRecord is a Member as it was let in. Request is what the node asked for, signed by itself; the other fields
// repeat that for those who only read.
type MemberRecord struct {
	Member
	Hardware       string `json:"hardware"`
	EnrolmentEpoch uint64 `json:"enrolment_epoch"`
	Request        []byte `json:"request"`
}

// MaxJoinRequestSize bounds a member's request, in bytes. It is kept for good, what a newer version adds included.
const MaxJoinRequestSize = 2 << 10

func checkMember(c change[MemberRecord]) error {
	if err := c.checkNodeID(); err != nil {
		return err
	}
	switch now := EnrolmentEpoch(c.Before); {
	case IsRevoked(c.Before, c.node):
		return fmt.Errorf("%s was revoked", c.node)
	case IsRemoved(c.Before, c.node):
		return fmt.Errorf("%s was removed from the site: reset it, and it comes back as a new node", c.node)
	case c.new.EnrolmentEpoch < now && !IsMember(c.Before, c.node):
		return fmt.Errorf("the token was replaced while %s enrolled: newcomers need that of enrolment epoch %d",
			c.node, now)
	case isEnrolmentClosed(c.Before) && !IsMember(c.Before, c.node):
		return errors.New("the site is closed to new nodes. Run `muster policy set enrolment_closed=false` on a master")
	case len(c.new.Request) > MaxJoinRequestSize:
		return fmt.Errorf("the request of member %s has %d bytes, more than %d", c.node, len(c.new.Request), MaxJoinRequestSize)
	}
	request, err := c.Verifier.VerifyJoinRequest(c.node, c.new.Request)
	if err != nil {
		return fmt.Errorf("the request of member %s: %w", c.node, err)
	}
	if c.new.Member != request.Member || c.new.Hardware != request.Hardware {
		return fmt.Errorf("the record of member %s says something else than its own request", c.node)
	}
	return nil
}

func loadMember(s *State, e Entry, r *MemberRecord) {
	member := r.Member
	member.ID, member.JoinIndex = e.Node(), e.Index
	s.Members = append(s.Members, member)
}

// Removed says that a node is no member any more. The record stays, and so does the node's address.
type Removed struct {
	Reason string `json:"reason"`
	// Role is what it was, and RoleGeneration how often it had been made another thing; who was a master once
	// keeps what masters know.
	Role           Role `json:"role,omitempty"`
	RoleGeneration int  `json:"role_generation,omitempty"`
	// Name is what the site called it, which others may be called by now.
	Name string `json:"name,omitempty"`
}

func checkRemoved(c change[Removed]) error {
	if err := c.checkNodeID(); err != nil {
		return err
	}
	if len(c.new.Reason) > maxReasonLength {
		return fmt.Errorf("the reason has %d bytes, more than %d", len(c.new.Reason), maxReasonLength)
	}
	return nil
}

func loadRemoved(s *State, e Entry, _ *Removed) {
	id := e.Node()
	if i := slices.IndexFunc(s.Members, func(m Member) bool { return m.ID == id }); i >= 0 {
		s.Members[i].Removed = true
	}
	removeFoundingMaster(s, id)
}

// removeFoundingMaster forgets that a node founded the site as a master. It may never have come to enrol itself.
func removeFoundingMaster(s *State, id NodeID) {
	s.FoundingMasters = slices.DeleteFunc(s.FoundingMasters, func(master NodeID) bool { return master == id })
}

// Revoked is a node that was thrown out for good. Hostname is what it was called, by which Kubernetes
// knows it until Cleared.
type Revoked struct {
	Hostname string `json:"hostname,omitempty"`
	Reason   string `json:"reason,omitempty"`
	// Cleared: the cluster has forgotten it.
	Cleared bool `json:"cleared,omitempty"`
}

// maxRevokedTextLength bounds what is said of a revoked node, in bytes.
const maxRevokedTextLength = 256

// checkRevoked holds that a node is thrown out once and for good, together with the token that it knows: it could else
// come back under another key (history S20). Nobody revokes the last master, nor itself. Afterwards the coordinator may
// say that the cluster has forgotten it, and nothing else.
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
		return fmt.Errorf("%s was revoked already", c.node)
	case c.Author == c.node:
		return errors.New("a node does not revoke itself: `muster node leave` is for that")
	case !IsMember(c.Before, c.node) && !IsRemoved(c.Before, c.node):
		return fmt.Errorf("%s is not a member of the site", c.node)
	case !printable(c.new.Hostname) || !printable(c.new.Reason):
		return fmt.Errorf("what is said of a revoked node is one line of at most %d bytes", maxRevokedTextLength)
	case !c.writesKey(KeyEnrolment):
		return fmt.Errorf("%s is revoked together with the token that it knows: the transaction sets no new one",
			c.node)
	case len(Masters(c.After)) == 0:
		return fmt.Errorf("%s is the last master: without it nothing can be decided", c.node)
	}
	return nil
}

func loadRevoked(s *State, e Entry, r *Revoked) {
	removeFoundingMaster(s, e.Node())
	if r != nil && r.Hostname != "" && !r.Cleared {
		s.RevokedNames = append(s.RevokedNames, r.Hostname)
	}
}

// Enrolment says how often the site's token was replaced. The token itself is the secret SecretNetworkToken, written by
// the same transaction.
type Enrolment struct {
	Epoch uint64 `json:"epoch"`
}

// checkEnrolment holds that an epoch follows the one before, and that no epoch begins without its token.
func checkEnrolment(c change[Enrolment]) error {
	switch {
	case c.new.Epoch != c.old.Epoch+1:
		return fmt.Errorf("enrolment epoch %d does not follow %d", c.new.Epoch, c.old.Epoch)
	case !c.writesKey(SecretKey(SecretNetworkToken)):
		return fmt.Errorf("enrolment epoch %d begins without its token", c.new.Epoch)
	}
	return nil
}

// EnrolmentEpoch returns how often the site's token was replaced.
func EnrolmentEpoch(v View) uint64 {
	r, _, _ := Read[Enrolment](v, KeyEnrolment) // checked when it was proposed
	return r.Value.Epoch
}

// IsRemoved tells whether a node was a member and is none any more.
func IsRemoved(v View, id NodeID) bool {
	_, removed := v.Get(RemovedKey(id))
	return removed
}

// IsRevoked tells whether a node was thrown out.
func IsRevoked(v View, id NodeID) bool {
	_, revoked := v.Get(RevokedKey(id))
	return revoked
}

// IsMember tells whether a node belongs to the site: it was let in, or founded it; and nobody has removed
// or revoked it since.
func IsMember(v View, id NodeID) bool {
	if IsRemoved(v, id) || IsRevoked(v, id) {
		return false
	}
	if _, enrolled := v.Get(MemberKey(id)); enrolled {
		return true
	}
	genesis, _ := v.Genesis()
	return genesis.isFounder(id)
}

// Masters returns the nodes that are masters, sorted: by their role where they have one, else by the genesis record.
func Masters(v View) []NodeID {
	var all []NodeID
	decided := map[NodeID]bool{}
	add := func(id NodeID) {
		if !IsRemoved(v, id) && !IsRevoked(v, id) {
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
