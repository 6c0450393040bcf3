package api

import (
	"net/netip"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// Event is something that happened on this node, for `muster events`.
type Event struct {
	Time    time.Time `json:"time"`
	Kind    string    `json:"kind"`
	Message string    `json:"message"`
	Reason  string    `json:"reason,omitempty"`
}

// DNSRecord is a record as `muster dns list -o json` shows it.
type DNSRecord struct {
	Name      string       `json:"name"`
	Addresses []netip.Addr `json:"addresses"`
}

// DNSRequest has a name in the mesh resolve to these addresses.
type DNSRequest struct {
	Name      string
	Addresses []string
}

// Phase is where a node stands on its way from power-on to a working part of a
// site. It is written to disk before it is acted on, so that a node that lost
// power can say where it was.
type Phase string

// The phases, in the order of an undisturbed start.
const (
	// PhaseStarting: identity and configuration are being read.
	PhaseStarting Phase = "starting"
	// PhaseSearching: no site yet, looking for other nodes.
	PhaseSearching Phase = "searching"
	// PhaseFounding: enough nodes are there, they promise each other a site.
	PhaseFounding Phase = "founding"
	// PhaseEnrolling: a site exists and is being asked to let this node in.
	PhaseEnrolling Phase = "enrolling"
	// PhaseJoining: a member that has no role or no address yet.
	PhaseJoining Phase = "joining"
	// PhaseConnecting: role and address are known, the mesh is being brought up.
	PhaseConnecting Phase = "connecting"
	// PhaseInstalling: Kubernetes is being installed or started.
	PhaseInstalling Phase = "installing"
	// PhaseUnready: Kubernetes was Ready on this node, and is not.
	PhaseUnready Phase = "unready"
	// PhaseRunning: the node is healthy in its role.
	PhaseRunning Phase = "running"
	// PhaseBlocked: only somebody else can help; the reason says who.
	PhaseBlocked Phase = "blocked"
)

// Node is one as `muster nodes -o json` shows it. Scripts parse it: changes go
// into docs/CHANGELOG.md.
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
	// ImageVersion is what people call the image.
	ImageVersion string `json:"image_version"`
	// LastSeen is when this node last had word of the other; now, while it is
	// seen alive; the zero time if it had none since its agent started.
	LastSeen time.Time `json:"last_seen"`
	// Condition is what the node reports about its phase, or why it cannot be reached. Reason is its text.
	Condition condition.Report `json:"condition,omitzero"`
	Reason    string           `json:"reason"`
	// Unapproved is set for a node that cannot be promoted to master before `muster node approve`.
	Unapproved bool `json:"unapproved,omitempty"`
}

// Path says how packets reach a node.
type Path string

// The paths.
const (
	PathSelf   Path = "self"
	PathDirect Path = "direct"
	PathRelay  Path = "relay"
	PathLAN    Path = "lan"
	PathNone   Path = "none"
)

// RecoveryKey is that of a node's encrypted disk.
type RecoveryKey struct {
	ID string `json:"id"` // the node's
	// Key is encrypted for the SSH keys of the machine's owners, as age writes it.
	Key string `json:"recovery_key"`
	// SharedWith are the IDs of other nodes that registered the same file.
	SharedWith []string `json:"shared_with,omitempty"`
}

// Entry is an entry as `muster ledger get -o json` shows it; sealed values read "sealed".
type Entry struct {
	Key   string `json:"key"`
	Value any    `json:"value"`
	Index uint64 `json:"index"`
}

// Verdict is what is thought of the image that runs.
type Verdict string

// The verdicts.
const (
	// VerdictGood: the node is healthy in its role, and has been for a while.
	VerdictGood Verdict = "good"
	// VerdictBad: what is this node's own has been dead for upgrade.health_deadline.
	VerdictBad Verdict = "bad"
	// VerdictUndecided: neither yet, or nobody can tell.
	VerdictUndecided Verdict = "undecided"
)

// Condition describes the phase in general. It is zero for [PhaseRunning].
func (p Phase) Condition() condition.Condition { return phaseConditions[p] }

var phaseConditions = map[Phase]condition.Condition{
	PhaseStarting:   condition.PhaseStarting.New(),
	PhaseSearching:  condition.PhaseSearching.New(),
	PhaseFounding:   condition.PhaseFounding.New(),
	PhaseEnrolling:  condition.PhaseEnrolling.New(),
	PhaseJoining:    condition.PhaseJoining.New(),
	PhaseConnecting: condition.PhaseConnecting.New(),
	PhaseInstalling: condition.PhaseInstalling.New(),
	PhaseUnready:    condition.PhaseUnready.New(),
	PhaseBlocked:    condition.PhaseBlocked.New(),
}
