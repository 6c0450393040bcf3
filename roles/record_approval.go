package roles

import (
	"errors"
	"fmt"
	"time"
)

// JoinPolicy decides which machines with the token become members without an admin's approval (p2p.join).
type JoinPolicy string

// The join policies.
const (
	// JoinLAN admits any machine in the site's first hour, and then those on a master's link.
	JoinLAN JoinPolicy = "lan"
	// JoinApproval admits the machines on a master's link in the site's first hour, and then none.
	JoinApproval JoinPolicy = "approval"
	// JoinOpen admits any machine, as Kairos does.
	JoinOpen JoinPolicy = "open"
)

// JoinPolicies lists the valid join policies.
var JoinPolicies = []JoinPolicy{JoinLAN, JoinApproval, JoinOpen}

// Keys of the Approval records.
const (
	PrefixApproval = "approval/"
	// KeyLANApproval is the approval for machines whose IDs are not known yet.
	KeyLANApproval = PrefixApproval + "lan"
)

// ApprovalKey returns the key of the Approval for one machine.
func ApprovalKey(id NodeID) string { return PrefixApproval + string(id) }

// Approval lets machines join that the [JoinPolicy] would leave pending. It admits the machine in its key from anywhere
// or, at [KeyLANApproval], any machines on a master's link. It is deleted when it is used up or expires.
type Approval struct {
	// By is the name of the admin, and User their ID unless they are root on a master. The approval ends with their role.
	By   string `json:"by"`
	User NodeID `json:"user,omitempty"`
	// Machines is how many more machines it admits.
	Machines int `json:"machines"`
	// TTLSteps is the remaining lifetime in units of ApprovalTTLStep. The coordinator counts it down on its own clock
	// and deletes the record at zero, so no wall clocks are compared. A change of coordinator loses at most one step.
	TTLSteps int `json:"ttl_steps"`
	// Epoch is the enrolment epoch in which it was given.
	Epoch uint64 `json:"epoch,omitempty"`
}

// MayUseReplacedToken reports whether a machine's ID was approved since the last rotation of the token. An earlier
// approval does not count, because the rotation may be meant to lock out that machine, or whoever approved it.
func MayUseReplacedToken(v View, id NodeID) bool {
	approval, exists, err := Read[Approval](v, ApprovalKey(id))
	return exists && err == nil && approval.Value.Epoch == EnrolmentEpoch(v)
}

// Limits on approvals.
const (
	// MaxApprovals is limited so that one transaction can count them down together with the users.
	MaxApprovals = 64
	// MaxApprovedMachines limits [Approval.Machines].
	MaxApprovedMachines = 1000
	MaxApprovalTTL      = 90 * 24 * time.Hour
)

func checkApproval(c change[Approval]) error {
	switch {
	case !IsLabel(c.new.By):
		return fmt.Errorf("%.64q is not a valid admin name", c.new.By)
	case c.new.TTLSteps < 1 || c.new.TTLSteps > ApprovalTTLSteps(MaxApprovalTTL):
		return fmt.Errorf("an approval can last at most %d days", MaxApprovalTTL/(24*time.Hour))
	case c.new.Machines < 1 || c.new.Machines > MaxApprovedMachines:
		return fmt.Errorf("an approval admits 1 to %d machines", MaxApprovedMachines)
	case len(c.After.List(PrefixApproval)) > MaxApprovals:
		return fmt.Errorf("a site can have at most %d unused approvals", MaxApprovals)
	case c.new.Epoch > EnrolmentEpoch(c.Before):
		return errors.New("an approval cannot be for a future token")
	case c.key == KeyLANApproval:
		return nil
	case c.new.Machines > 1:
		return errors.New("the approval of an ID admits only one machine")
	}
	return c.checkNodeID()
}

// Admission is the reason why a machine became a member.
type Admission string

// The reasons for an admission.
const (
	NotAdmitted           Admission = ""
	AdmittedAsFounder     Admission = "founder"
	AdmittedInFirstHour   Admission = "first-hour"
	AdmittedByToken       Admission = "open" // under JoinOpen
	AdmittedOnLAN         Admission = "lan"  // under JoinLAN
	AdmittedByID          Admission = "approval"
	AdmittedByLANApproval Admission = "lan-approval"
)

// IsLate reports whether the machine was admitted after the site's first hour.
func (a Admission) IsLate() bool {
	return a != NotAdmitted && a != AdmittedAsFounder && a != AdmittedInFirstHour
}

// ApprovalKey returns the key of the Approval that the admission of id uses up, or "".
func (a Admission) ApprovalKey(id NodeID) string {
	switch a {
	case AdmittedByID:
		return ApprovalKey(id)
	case AdmittedByLANApproval:
		return KeyLANApproval
	}
	return ""
}

// Admit decides whether a machine that has the token may become a member now. onLink is set only if a master has itself
// verified that the machine is on one of its links. The result is NotAdmitted if the machine is pending.
func Admit(v View, id NodeID, onLink bool) Admission {
	genesis, _ := v.Genesis()
	policy, _ := ParsePolicy(PolicyRecord(v)) // the zero Policy admits no machine
	_, idApproved := v.Get(ApprovalKey(id))
	_, lanApproved := v.Get(KeyLANApproval)
	needsLink := policy.Join != JoinLAN && policy.Join != JoinOpen
	switch {
	case genesis.isFounder(id):
		return AdmittedAsFounder
	case idApproved:
		return AdmittedByID
	case isFirstHour(v) && (onLink || !needsLink):
		return AdmittedInFirstHour
	case policy.Join == JoinOpen:
		return AdmittedByToken
	case !onLink:
		return NotAdmitted
	case policy.Join == JoinLAN:
		return AdmittedOnLAN
	case lanApproved:
		return AdmittedByLANApproval
	}
	return NotAdmitted
}

// isFirstHour reports whether the site has run for less than an hour, and no user has changed it. Setting the policy is
// such a change.
func isFirstHour(v View) bool {
	_, running := v.Get(KeyMergeGracePeriod)
	return running && ManualChange(v) == ""
}

// checkAdmission requires that a new member's record gives a reason that holds, and that the transaction uses up the
// approval that it relies on. Only the coordinator knows whether the machine is on a link.
func checkAdmission(c change[MemberRecord]) error {
	admission := c.new.Admission
	switch {
	case !c.created && admission != c.old.Admission:
		return fmt.Errorf("the admission of %s cannot be changed", c.node)
	case !c.created || IsMember(c.Before, c.node):
		return nil
	}
	holds := admission == Admit(c.Before, c.node, false) || admission == Admit(c.Before, c.node, true)
	if admission == NotAdmitted || !holds {
		return fmt.Errorf("%s needs an approval; run `muster node approve %s`", c.node, c.node)
	}
	key := admission.ApprovalKey(c.node)
	if _, remains := c.After.Get(key); remains && !c.writesKey(key) {
		return fmt.Errorf("the admission of %s must use up %q", c.node, key)
	}
	return nil
}

// ApprovalTTLStep is small compared with any practical lifetime, and one commit per hour is negligible.
const ApprovalTTLStep = time.Hour

// ApprovalTTLSteps returns the TTLSteps for a lifetime of at least ttl. It adds one step, because the first may elapse
// immediately.
func ApprovalTTLSteps(ttl time.Duration) int {
	return int((ttl+ApprovalTTLStep-1)/ApprovalTTLStep) + 1
}
