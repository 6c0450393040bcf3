package api

import (
	"net/netip"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// Event is something that happened on this node, for `muster logs events`.
type Event struct {
	Time    time.Time `json:"time"`
	Kind    string    `json:"kind"`
	Message string    `json:"message"`
	Reason  string    `json:"reason,omitempty"`
	// Conditions are those that the event announces, so that scripts need not parse Message and Reason.
	Conditions condition.Reports `json:"conditions,omitempty"`
}

// DNSRecord is a record as `muster site dns list -o json` shows it.
type DNSRecord struct {
	Name      string       `json:"name"`
	Addresses []netip.Addr `json:"addresses"`
}

// DNSRequest sets the addresses of a DNS name in the mesh.
type DNSRequest struct {
	Name      string
	Addresses []string
}

// Phase is a node's stage between boot and being a working member of a site. It is persisted before the agent acts on
// it, so that the node can report its last phase after a power failure.
type Phase string

// The phases, in the order of a normal start.
const (
	// PhaseStarting means that the agent is loading its identity and configuration.
	PhaseStarting Phase = "starting"
	// PhaseSearching means that the node has no site and is discovering peers.
	PhaseSearching Phase = "searching"
	// PhaseFounding means that enough nodes are present and are bootstrapping a site.
	PhaseFounding Phase = "founding"
	// PhaseEnrolling means that the node is requesting admission to an existing site.
	PhaseEnrolling Phase = "enrolling"
	// PhasePending means that the site admits the machine only after an admin's approval.
	PhasePending Phase = "pending"
	// PhaseJoining means that the node is a member without a role or an address yet.
	PhaseJoining Phase = "joining"
	// PhaseConnecting means that the node has a role and an address, and is bringing up the mesh.
	PhaseConnecting Phase = "connecting"
	// PhaseInstalling means that Kubernetes is being installed or started.
	PhaseInstalling Phase = "installing"
	// PhaseUnready means that the node was Ready in Kubernetes and no longer is.
	PhaseUnready Phase = "unready"
	// PhaseRunning means that the node is healthy in its role.
	PhaseRunning Phase = "running"
	// PhaseBlocked means that the node needs outside intervention. Its conditions give the cause.
	PhaseBlocked Phase = "blocked"
	// PhaseUnreachable is listed for another node whose current phase is unknown. No node reports it about itself.
	PhaseUnreachable Phase = "unreachable"
)

// Node is a node as `muster nodes -o json` shows it. Scripts parse it, so record changes in docs/CHANGELOG.md.
type Node struct {
	ID         string     `json:"id"`
	Hostname   string     `json:"hostname"`
	Role       roles.Role `json:"role"`
	Address    string     `json:"address"`
	Phase      Phase      `json:"phase"`
	Ready      bool       `json:"ready"`
	Path       Path       `json:"path"`
	Version    string     `json:"version"`
	K3sVersion string     `json:"k3s_version"`
	Slot       string     `json:"slot"`
	Image      string     `json:"image"`
	// LANAddresses are the addresses of the node's NICs, with the primary one first. The node reports them itself.
	LANAddresses []netip.Addr `json:"lan_addresses"`
	// ImageVersion is the image's human-readable version.
	ImageVersion string `json:"image_version"`
	// Verdict is the result of the image's health check. It is empty if the node did not boot from a slot.
	Verdict Verdict `json:"health_check,omitempty"`
	// LastSeen is the time of the last contact with the node. It is the current time while the node is online, and zero
	// if there was no contact since the reporting agent started.
	LastSeen time.Time `json:"last_seen"`
	// Condition is what the node reports about its phase, or why it cannot be reached. Reason is its text.
	Condition condition.Report `json:"condition,omitzero"`
	Reason    string           `json:"reason"`
	// Pending is set for a machine that is not a member. Its Hostname is its own claim, and may be a member's.
	Pending *Pending `json:"pending,omitempty"`
	// Serial is the machine's serial number, as it reports it.
	Serial string `json:"serial,omitempty"`
	// Usage is nil without a recent report from the node. Only masters get those.
	Usage *Usage `json:"usage,omitempty"`
	// MACs are the MAC addresses that a member reported when it joined.
	MACs []string `json:"macs,omitempty"`
}

// Path identifies how packets reach a node.
type Path string

// The paths.
const (
	PathSelf   Path = "self"
	PathDirect Path = "direct"
	PathRelay  Path = "relay"
	PathIdle   Path = "idle" // on the same LAN, and not verified because nothing has been sent yet
	PathLAN    Path = "lan"
	PathNone   Path = "none"
)

// RecoveryKey is the recovery key of a node's encrypted disk.
type RecoveryKey struct {
	ID string `json:"id"` // node ID
	// Key is encrypted with age to the keys of the machine's first admins.
	Key string `json:"recovery_key"`
	// SharedWith are the IDs of other nodes that registered the same file.
	SharedWith []string `json:"shared_with,omitempty"`
}

// Entry is an entry as `muster site ledger -o json` shows it; sealed values read "sealed".
type Entry struct {
	Key   string `json:"key"`
	Value any    `json:"value"`
	Index uint64 `json:"index"`
}

// Verdict is the result of the running image's health check.
type Verdict string

// The verdicts.
const (
	// VerdictGood means that the node has been healthy in its role for long enough.
	VerdictGood Verdict = "passed"
	// VerdictBad means that the node's own components have been failing for upgrade.health_deadline.
	VerdictBad Verdict = "failed"
	// VerdictUndecided means that the health check is pending or inconclusive.
	VerdictUndecided Verdict = "pending"
)

// Condition describes the phase in general. It is zero for [PhaseRunning].
func (p Phase) Condition() condition.Condition { return phaseConditions[p] }

var phaseConditions = map[Phase]condition.Condition{
	PhaseStarting:   condition.PhaseStarting.New(),
	PhaseSearching:  condition.PhaseSearching.New(),
	PhaseFounding:   condition.PhaseFounding.New(),
	PhaseEnrolling:  condition.PhaseEnrolling.New(),
	PhasePending:    condition.PhaseEnrolling.New(),
	PhaseJoining:    condition.PhaseJoining.New(),
	PhaseConnecting: condition.PhaseConnecting.New(),
	PhaseInstalling: condition.PhaseInstalling.New(),
	PhaseUnready:    condition.PhaseUnready.New(),
	PhaseBlocked:    condition.PhaseBlocked.New(),
}
