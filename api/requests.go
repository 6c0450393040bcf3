package api

import (
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// AbandonRequest asks to leave a founding that can neither be finished nor given
// up.
type AbandonRequest struct {
	// Confirm does it; else only the plan is made.
	Confirm bool `json:"confirm"`
	// Site is the attempt that the operator means; empty takes the one that there is.
	Site string `json:"site,omitempty"`
}

// AbandonPlan is what would be, or was, left.
type AbandonPlan struct {
	Site     string   `json:"site"`
	Proposer string   `json:"proposer"`
	Founders []string `json:"founders"`
	Masters  []string `json:"masters"`
	// Unreachable are the founding masters that are not seen, without whom the founding can neither be finished nor given up.
	Unreachable []string `json:"unreachable"`
	Risk        string   `json:"risk"`
	Done        bool     `json:"done"`
}

// ChangeRequest asks for a change of members.
type ChangeRequest struct {
	// Action is leave, remove or replace. Node is a host name or a peer ID, empty for
	// this node.
	Action roles.Request `json:"action"`
	Node   string        `json:"node"`
	// Confirm does it; else only the plan is made.
	Confirm bool `json:"confirm"`
	// Cancel takes back what was asked, if it has not begun.
	Cancel bool `json:"cancel,omitempty"`
	// SinceGeneration is the node's RoleGeneration when it was asked: a later one says that it is done.
	SinceGeneration *int `json:"since_generation,omitempty"`
}

// Change is what `muster node leave|remove|replace -o json` shows.
type Change struct {
	Action   roles.Request `json:"action"`
	ID       string        `json:"id"`
	Hostname string        `json:"hostname"`
	Role     roles.Role    `json:"role"`
	// RoleGeneration counts how often the node has begun a place anew.
	RoleGeneration int `json:"role_generation"`
	// Successor takes the place, empty for nobody.
	Successor string `json:"successor,omitempty"`
	// Effects are what it comes to, in sentences.
	Effects []string `json:"effects"`
	// State is planned, requested, running, done or cancelled; Waiting says for what.
	State   string            `json:"state"`
	Waiting condition.Reports `json:"waiting,omitempty"`
}

// The states of a Change.
const (
	ChangePlanned   = "planned"
	ChangeRequested = "requested"
	ChangeRunning   = "running"
	ChangeDone      = "done"
	ChangeCancelled = "cancelled"
)

// MergeRequest asks to end this site in another one with the same token.
type MergeRequest struct {
	// Into is the other site's ID.
	Into string `json:"into"`
	// Confirm does it; else only the plan is made.
	Confirm bool `json:"confirm"`
}

// MergePlan is what that comes to.
type MergePlan struct {
	Site string `json:"site"`
	Into string `json:"into"`
	// Machines that change their site, by name.
	Machines []string `json:"machines"`
	// Lost is what people made in this site's Kubernetes, and what they decided for the site.
	Lost []string `json:"lost"`
	Done bool     `json:"done"`
}

// RebootRequest asks for a restart of this machine, or takes that back.
type RebootRequest struct {
	Cancel bool `json:"cancel,omitempty"`
	// Force tries the new image although another node did not stay with it.
	Force bool `json:"force,omitempty"`
}

// RebootState is what `muster reboot -o json` shows.
type RebootState struct {
	// Requested is set if the node reboots under a lease. Otherwise it needs none, and the caller reboots it.
	Requested bool `json:"requested"`
	// Conditions are what the reboot waits for, or why it needs no lease.
	Conditions condition.Reports `json:"conditions,omitempty"`
}

// RecoveryRequest asks for the recovery of a ledger that has lost its quorum for
// good.
type RecoveryRequest struct {
	// Confirm does it; else only the plan is made.
	Confirm bool `json:"confirm"`
	// LoseNewer goes on although a node that cannot be reached was seen with newer
	// decisions, or decisions that a worker alone has are left out.
	LoseNewer bool `json:"lose_newer"`
}

// RecoveryPlan is what a recovery would do, or did.
type RecoveryPlan struct {
	Site string `json:"site"`
	// From and Generation are the generations before and after.
	From       string `json:"from"`
	Generation string `json:"generation"`
	// Node is the one that decides afterwards; Source is whose copy of the decisions
	// is taken, up to Index.
	Node   string         `json:"node"`
	NodeID string         `json:"node_id"` // its peer ID
	Source string         `json:"source"`
	Index  uint64         `json:"index"`
	Copies []RecoveryCopy `json:"copies"`
	// Masters go on, LostMasters are given up.
	Masters     []string `json:"masters"`
	LostMasters []string `json:"lost_masters"`
	Kubernetes  string   `json:"kubernetes"`
	LostData    []string `json:"lost_data"`
	// Blockers says what speaks against it; empty when nothing does.
	Blockers condition.Reports `json:"blockers"`
	Done     bool              `json:"done"`
	// NeedsConfirmation reports that Node is a worker, whose generation other nodes follow only once it is confirmed.
	NeedsConfirmation bool `json:"needs_confirmation"`
	// Statement is the text that a confirmation signs, once the recovery is done.
	Statement string `json:"statement,omitempty"`
}

// RecoveryCopy is one copy that was found.
type RecoveryCopy struct {
	Node       string `json:"node"`
	ID         string `json:"id"`
	Generation string `json:"generation"`
	Index      uint64 `json:"index"`
	Voter      bool   `json:"voter"`
}

// RevokeRequest is what `muster node revoke` asks.
type RevokeRequest struct {
	// Node is a peer ID, or the host name that the site knows the node by.
	Node   string `json:"node"`
	Reason string `json:"reason,omitempty"`
	// Confirm does it; else it is only said what would happen.
	Confirm bool `json:"confirm,omitempty"`
}

// RevokeResult is what it did, or would do.
type RevokeResult struct {
	ID       string `json:"id"`
	Hostname string `json:"hostname"`
	Done     bool   `json:"done"`
	// Token is the site's new one: the node knew the one before. Empty until it is done.
	Token string `json:"token"`
	// Notes say in sentences what is left to do or cannot be taken back.
	Notes []string `json:"notes"`
}
