package api

import (
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// AbandonRequest asks the node to leave a site bootstrap that can be neither finished nor aborted.
type AbandonRequest struct {
	// Confirm applies the plan. Without it, the request is a dry run.
	Confirm bool `json:"confirm"`
	// Site is the ID of the attempt to abandon. Empty means the current one.
	Site string `json:"site,omitempty"`
}

// AbandonPlan describes the site bootstrap that the node would leave, or has left.
type AbandonPlan struct {
	Site     string   `json:"site"`
	Proposer string   `json:"proposer"`
	Founders []string `json:"founders"`
	Masters  []string `json:"masters"`
	// Unreachable are the initial masters that are offline and block the bootstrap.
	Unreachable []string `json:"unreachable"`
	Risk        string   `json:"risk"`
	Done        bool     `json:"done"`
}

// ChangeRequest requests a membership change.
type ChangeRequest struct {
	// Action is leave, remove or replace. Node is a host name or a peer ID, empty for
	// this node.
	Action roles.Request `json:"action"`
	Node   string        `json:"node"`
	// Confirm applies the plan. Without it, the request is a dry run.
	Confirm bool `json:"confirm"`
	// LoseVolumes confirms the loss of volumes. Confirm is refused unless it has each of the plan's Volumes.
	LoseVolumes []string `json:"lose_volumes,omitempty"`
	// Cancel withdraws the request if the change has not started.
	Cancel bool `json:"cancel,omitempty"`
	// SinceGeneration is the node's RoleGeneration at the time of the request. A later one means that the change is
	// done.
	SinceGeneration *int `json:"since_generation,omitempty"`
}

// Change is the output of `muster node leave|remove|replace -o json`.
type Change struct {
	Action   roles.Request `json:"action"`
	ID       string        `json:"id"`
	Hostname string        `json:"hostname"`
	Role     roles.Role    `json:"role"`
	// RoleGeneration increases each time the node is promoted, demoted or made to rejoin the cluster.
	RoleGeneration int `json:"role_generation"`
	// Successor is the node that takes over the role, if any.
	Successor string `json:"successor,omitempty"`
	// Effects describe the consequences of the change.
	Effects []string `json:"effects"`
	// Volumes are the local volumes that the plan gives up: the NAMESPACE/NAME of each claim, or [UnknownVolumes].
	// Once a removal is done, they are those whose claims remain.
	Volumes []string `json:"volumes,omitempty"`
	// State is planned, requested, running, done or cancelled. Waiting explains what blocks it.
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

// MergeRequest requests a merge of this site into another one with the same token.
type MergeRequest struct {
	// Into is the other site's ID.
	Into string `json:"into"`
	// Confirm applies the plan. Without it, the request is a dry run.
	Confirm bool `json:"confirm"`
}

// MergePlan describes the consequences of a merge.
type MergePlan struct {
	Site string `json:"site"`
	Into string `json:"into"`
	// Machines are the names of the nodes that move to the other site.
	Machines []string `json:"machines"`
	// Lost lists the Kubernetes objects and site settings that users created and the merge discards.
	Lost []string `json:"lost"`
	Done bool     `json:"done"`
}

// RebootRequest requests or cancels a reboot of this node.
type RebootRequest struct {
	Cancel bool `json:"cancel,omitempty"`
	// Force boots the new image even if another node rolled back from it.
	Force bool `json:"force,omitempty"`
	// Now reboots even outside the maintenance window, and while the site is paused.
	Now bool `json:"now,omitempty"`
	// IgnoreBudgets overrides the PodDisruptionBudgets if the node reboots within an hour. If one is holding up the reboot
	// for an upgrade or a configuration, no other reboot is requested, unless Now is set.
	IgnoreBudgets bool `json:"ignore_budgets,omitempty"`
}

// RebootState is the output of `muster node reboot -o json`.
type RebootState struct {
	// Requested is set if the agent will reboot the node once it has a restart lease. Otherwise no lease is needed, and
	// the caller must reboot the node.
	Requested bool `json:"requested"`
	// Conditions are what the reboot waits for, or why it needs no lease.
	Conditions condition.Reports `json:"conditions,omitempty"`
}

// RecoveryRequest requests the recovery of a ledger that has permanently lost quorum.
type RecoveryRequest struct {
	// Confirm applies the plan. Without it, the request is a dry run.
	Confirm bool `json:"confirm"`
	// LoseNewer proceeds even if an unreachable node was seen with newer entries, or if entries that only a worker has
	// are discarded.
	LoseNewer bool `json:"lose_newer"`
}

// RecoveryPlan is what a recovery would do, or did.
type RecoveryPlan struct {
	Site string `json:"site"`
	// From and Generation are the ledger generations before and after the recovery.
	From       string `json:"from"`
	Generation string `json:"generation"`
	// Node is the coordinator after the recovery. Source is the node whose copy of the ledger is used, up to Index.
	Node   string         `json:"node"`
	NodeID string         `json:"node_id"` // its peer ID
	Source string         `json:"source"`
	Index  uint64         `json:"index"`
	Copies []RecoveryCopy `json:"copies"`
	// Masters are the nodes that remain masters. LostMasters are those that the recovery gives up on.
	Masters     []string `json:"masters"`
	LostMasters []string `json:"lost_masters"`
	Kubernetes  string   `json:"kubernetes"`
	LostData    []string `json:"lost_data"`
	// Blockers are the reasons why the recovery is refused, if any.
	Blockers condition.Reports `json:"blockers"`
	Done     bool              `json:"done"`
	// NeedsConfirmation is set if Node is a worker. Other nodes then accept the recovery only after a user has
	// confirmed it.
	NeedsConfirmation bool `json:"needs_confirmation"`
	// Statement is the text to sign in order to confirm the recovery. It is set once the recovery is done.
	Statement string `json:"statement,omitempty"`
}

// RecoveryCopy describes one node's copy of the ledger.
type RecoveryCopy struct {
	Node       string `json:"node"`
	ID         string `json:"id"`
	Generation string `json:"generation"`
	Index      uint64 `json:"index"`
	Voter      bool   `json:"voter"`
}

// RevokeRequest is the request of `muster node revoke`.
type RevokeRequest struct {
	// Node is a peer ID, or the node's hostname in the site.
	Node   string `json:"node"`
	Reason string `json:"reason,omitempty"`
	// Confirm revokes the node. Without it, the request is a dry run.
	Confirm bool `json:"confirm,omitempty"`
}

// RevokeResult is the plan or the result of a revocation.
type RevokeResult struct {
	ID       string `json:"id"`
	Hostname string `json:"hostname"`
	Done     bool   `json:"done"`
	// Token is the site's new token, since the revoked node knows the old one. It is empty in a dry run.
	Token string `json:"token"`
	// HasClusterKeys is set if the node is or ever was a Kubernetes server.
	HasClusterKeys bool `json:"cluster_keys,omitempty"`
	// NeedsRemoval is set in a plan if the node is a master that [ChangeMember] must remove first.
	NeedsRemoval bool `json:"needs_removal,omitempty"`
	// Notes describe what follows the revocation.
	Notes []string `json:"notes"`
}
