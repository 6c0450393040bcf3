package api

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// Pending describes a machine that has asked to join, and is not a member.
type Pending struct {
	// Source is the address that the machine connects from. It is absent if the connection is relayed.
	Source netip.Addr `json:"source,omitzero"`
	// OnLAN is set if the reporting node is a master, and has verified that the machine is on its link.
	OnLAN bool `json:"on_lan"`
	// MACs are the permanent addresses of its NICs, as the machine reports them.
	MACs  []string  `json:"macs,omitempty"`
	Since time.Time `json:"since"`
}

// From describes where the machine connects from.
func (p Pending) From() string {
	from := "relayed"
	if p.Source.IsValid() {
		from = p.Source.String()
	}
	if p.OnLAN {
		from += " (LAN)"
	}
	return from
}

// SplitPending separates the members in the response of [GetNodes] from the pending machines.
func SplitPending(all []Node) (members, pending []Node) {
	for _, n := range all {
		if n.Pending == nil {
			members = append(members, n)
		} else {
			pending = append(pending, n)
		}
	}
	return members, pending
}

// ApprovalRequest lets machines join: the one with ID or, without an ID, a number of machines on the LAN.
type ApprovalRequest struct {
	ID       string `json:"id,omitempty"`
	Machines int    `json:"machines,omitempty"`
	// Add adds Machines to those that are already approved, instead of replacing them.
	Add bool `json:"add,omitempty"`
	// Hours is the approval's lifetime. Zero withdraws it.
	Hours int `json:"hours"`
}

func (r ApprovalRequest) auditTarget() string {
	return cmp.Or(r.ID, fmt.Sprintf("%d on the LAN", r.Machines))
}

// Approval is the result of an [ApprovalRequest]. Machines and Hours are zero if the approval was withdrawn.
type Approval struct {
	ID string `json:"id,omitempty"`
	// IsMember is set if the machine with ID has already joined, so nothing was changed.
	IsMember bool `json:"member,omitempty"`
	Machines int  `json:"machines"`
	Hours    int  `json:"hours"`
	// MaxTokenAge is the number of replaced tokens that the site knows. It is set if the site has had more, and the
	// machine has not tried to join.
	MaxTokenAge int `json:"max_token_age,omitempty"`
}

// String describes the result in one line.
func (a Approval) String() string {
	ttl := condition.FormatDuration(time.Duration(a.Hours) * time.Hour)
	switch {
	case a.IsMember:
		return a.ID + " is already a member"
	case a.Machines == 0:
		return "withdrew the approval of " + cmp.Or(a.ID, "machines on the LAN")
	case a.MaxTokenAge > 0:
		return fmt.Sprintf("approved %s to join within %s, but it has not contacted the site. It cannot if its token is "+
			"more than %d rotations old; in that case, reinstall it with a current cloud-config", a.ID, ttl, a.MaxTokenAge)
	case a.ID != "":
		return fmt.Sprintf("approved %s to join within %s", a.ID, ttl)
	case a.Machines == 1:
		return "approved one machine on the LAN to join within " + ttl
	}
	return fmt.Sprintf("approved %d machines on the LAN to join within %s", a.Machines, ttl)
}
