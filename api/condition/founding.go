package condition

// Reasons why the discovered nodes cannot bootstrap a site. Nodes have no unique names yet and often share a hostname,
// so {name} and {names} are hostnames followed by the last characters of the node ID.
var (
	JoinOnly = define(Definition{
		Code: "JoinOnly", Type: TypeSiteForming, Severity: Pending,
		Message: "The node is join_only, so it is waiting for other nodes to bootstrap a site.",
	})
	JoinOnlyNodeExcluded = define(Definition{
		Code: "JoinOnlyNodeExcluded", Type: TypeSiteForming, Severity: Pending,
		Message: "{name} is excluded from the site bootstrap, because it is join_only.",
	})
	ConflictingNodeExcluded = define(Definition{
		Code: "ConflictingNodeExcluded", Type: TypeIdentityConflict, Severity: Warning,
		Message: "{name} is excluded from the site bootstrap, because two running machines use its identity key.",
	})
	PolicyMismatch = define(Definition{
		Code: "PolicyMismatch", Type: TypeConfigInvalid, Severity: Error,
		Message: "{name} is configured with a different site policy than this node: {differences}.",
		Remedy:  "Correct one of the two configurations.",
	})
	TooFewNodes = define(Definition{
		Code: "TooFewNodes", Type: TypeSiteForming, Severity: Pending,
		Message: "Bootstrapping the site requires {required} nodes (minimum_nodes: {minimum}, masters: {masters}). " +
			"Present: {names}.",
		Remedy: "Start {missing} more with the same token.",
	})
	TooFewMasters = define(Definition{
		Code: "TooFewMasters", Type: TypeSiteForming, Severity: Pending,
		Message: "Only {eligible} of {required} required masters are present ({names}). The other nodes have the " +
			"static role worker. Nodes present: {present}.",
	})
	TooFewStaticMasters = define(Definition{
		Code: "TooFewStaticMasters", Type: TypeSiteForming, Severity: Pending,
		Message: "Only {eligible} of {required} required masters are present ({names}). The other nodes do not have " +
			"the static role master, and p2p.auto.enable is false. Nodes present: {present}.",
	})
	FoundingDiscovery = define(Definition{
		Code: "FoundingDiscovery", Type: TypeSiteForming, Severity: Pending,
		Message: "Many machines are starting. This node has discovered {present} so far, and is waiting for the others.",
	})
	FounderLimitReached = define(Definition{
		Code: "FounderLimitReached", Type: TypeSiteForming, Severity: Pending,
		Message: "Other nodes are bootstrapping the site: {names}. This node will join afterwards.",
		Remedy:  "If this persists, run `muster why` on one of them.",
	})
	FounderNetworkConflict = define(Definition{
		Code: "FounderNetworkConflict", Type: TypeAddressConflict, Severity: Error,
		Message: "The site cannot be bootstrapped, because the K3s network {network} contains {address}, which " +
			"{name} uses or must reach.",
		Remedy: "Set k3s.args: [{flag}={free}] on all machines. Any unused network will do.",
	})
	MeshRangeRejected = define(Definition{
		Code: "MeshRangeRejected", Type: TypeAddressConflict, Severity: Error,
		Message: "The configured mesh range {range} cannot be used.",
		Remedy:  "Change p2p.vpn.range on all machines, or remove it.",
	})
	NoMeshRange = define(Definition{
		Code: "NoMeshRange", Type: TypeAddressConflict, Severity: Error,
		Message: "All default mesh ranges conflict with the networks of the initial nodes. The last one tried was " +
			"{range}.",
		Remedy: "Set p2p.vpn.range to an unused network on all machines.",
	})
	RangeOverlapsCluster = define(Definition{
		Code: "RangeOverlapsCluster", Type: TypeAddressConflict, Severity: Error,
		Message: "The range {range} overlaps {network}, which K3s uses for pods or services.",
	})
	RangeOverlapsLAN = define(Definition{
		Code: "RangeOverlapsLAN", Type: TypeAddressConflict, Severity: Error,
		Message: "The range {range} overlaps {network}, a network of {name}.",
	})
	RangeContainsVIP = define(Definition{
		Code: "RangeContainsVIP", Type: TypeAddressConflict, Severity: Error,
		Message: "The range {range} contains the virtual IP {address}.",
	})
	RangeContainsAddress = define(Definition{
		Code: "RangeContainsAddress", Type: TypeAddressConflict, Severity: Error,
		Message: "The range {range} contains the address {address}, which {name} has or must reach.",
	})
)

// Conditions of a site bootstrap in progress.
var (
	NoPeers = define(Definition{
		Code: "NoPeers", Type: TypeSiteForming, Severity: Pending,
		Message: "No other node with this token and network_id \"{network_id}\" responds (mDNS: {mdns}, DHT: {dht}, " +
			"bootstrap addresses: {bootstrap}).",
		Remedy: "Check that the nodes have the same token, and share a LAN or a reachable p2p.bootstrap address.",
		Causes: []Code{TokenReplaced, RevokedByPeer, LANNotFound, DHCPFallbackFailed, LinkDown},
	})
	FoundingSettling = define(Definition{
		Code: "FoundingSettling", Type: TypeSiteForming, Severity: Pending,
		Message: "{present} nodes are present. Waiting {remaining} for more before bootstrapping the site.",
	})
	FoundingRollCall = define(Definition{
		Code: "FoundingRollCall", Type: TypeSiteForming, Severity: Pending,
		Message: "{pending} of the {total} nodes that were invited to bootstrap the site have not responded yet. " +
			"Nodes that do not respond will be left out.",
	})
	FoundingProposalInvalid = define(Definition{
		Code: "FoundingProposalInvalid", Type: TypeSiteForming, Severity: Error,
		Message: "The node's own bootstrap proposal is invalid: {error}.",
	})
	PromisePending = define(Definition{
		Code: "PromisePending", Type: TypeSiteForming, Severity: Pending,
		Message: "The node has not accepted the bootstrap proposal yet.",
	})
	PromiseRefused = define(Definition{
		Code: "PromiseRefused", Type: TypeSiteForming, Severity: Pending,
		Message: "The node rejected the bootstrap proposal with the reason \"{reason}\".",
	})
	PromiserUnreachable = define(Definition{
		Code: "PromiserUnreachable", Type: TypeSiteForming, Severity: Pending,
		Message: "The node is unreachable and has not accepted the bootstrap proposal. The attempt will be aborted " +
			"unless it comes back online.",
	})
	ProposerUnreachable = define(Definition{
		Code: "ProposerUnreachable", Type: TypeSiteForming, Severity: Pending,
		Message: "The node that proposed the bootstrap is unreachable. The other nodes will finish or abort the " +
			"attempt.",
	})
	FoundingVotesPending = define(Definition{
		Code: "FoundingVotesPending", Type: TypeSiteForming, Severity: Pending,
		Message: "The initial masters are voting on the bootstrap of site {site}.",
	})
	FoundingStalled = define(Definition{
		Code: "FoundingStalled", Type: TypeSiteForming, Severity: Error,
		Message: "The bootstrap of site {site} can be neither finished nor aborted: {online} of {total} initial " +
			"masters are online, and {required} are required. Unreachable: {@masters}.",
		Remedy: "Bring them back online. If they are permanently lost, run `muster site abandon` on the other " +
			"initial nodes.",
	})
	FoundedWithoutNode = define(Definition{
		Code: "FoundedWithoutNode", Type: TypeJoinPending, Severity: Pending,
		Message: "Site {site} was bootstrapped without this node, which is waiting to be admitted.",
	})
)

// Conditions of a node that joins a site.
var (
	EnrolmentPending = define(Definition{
		Code: "EnrolmentPending", Type: TypeJoinPending, Severity: Pending,
		Message: "Waiting for site {site} to admit the node.",
	})
	EnrolmentRefused = define(Definition{
		Code: "EnrolmentRefused", Type: TypeJoinPending, Severity: Pending,
		Message: "The node has not been admitted yet: {error}.",
	})
	AdmissionPending = define(Definition{
		Code: "AdmissionPending", Type: TypeJoinPending, Severity: Pending,
		Message: "Site {site} admits this machine only after an admin has approved it. The site's p2p.join is " +
			"approval, or no master has found the machine on its own LAN.",
		Remedy: "Run `muster node approve {id}` on a master, or with --site.",
	})
	PendingSiteUnreachable = define(Definition{
		Code: "PendingSiteUnreachable", Type: TypeJoinPending, Severity: Pending,
		Message: "The site that this machine asked to join is unreachable. The machine waits up to {duration} for it " +
			"before it may bootstrap another.",
	})
	MachinePending = define(Definition{
		Code: "MachinePending", Type: TypeJoinPending, Severity: Warning,
		Message: "A machine asks to join from {source}: ID {id}, serial number {serial}, MAC address {macs}.",
		Remedy: "If you recognise it, run `muster node approve {id}`. If not, the token has leaked: run " +
			"`muster token rotate`.",
	})
	MachineHasReplacedToken = define(Definition{
		Code: "MachineHasReplacedToken", Type: TypeJoinPending, Severity: Warning,
		Message: "A machine with a replaced token tries to join from {source}: ID {id}.",
		Remedy:  "If it is yours, run `muster node approve {id}`.",
	})
	LANApprovalUnused = define(Definition{
		Code: "LANApprovalUnused", Type: TypeJoinPending, Severity: Warning,
		Message: "{admin} has approved machines on the LAN in advance (remaining: {count}).",
		Remedy:  "Connect the machines, or withdraw the approval with `muster node approve --lan 0`.",
	})
	RevokedByPeer = define(Definition{
		Code: "RevokedByPeer", Type: TypeMembershipLost, Severity: Error,
		Message: "{@peer} reports that this node was revoked.",
		Remedy: "Run `muster site ledger revoked/` on a master to see why. To use the machine again, wipe its state " +
			"directory and give it the site's new token.",
		Causes: []Code{NodeRevoked},
	})
	TokenReplaced = define(Definition{
		Code: "TokenReplaced", Type: TypeMembershipLost, Severity: Error,
		Message: "{@peer} reports that this node's token was replaced and is no longer accepted.",
		Remedy:  "Run `muster node approve {id}` on a master, or put the current token into the cloud-config.",
	})
	FirstEntryPending = define(Definition{
		Code: "FirstEntryPending", Type: TypeSiteForming, Severity: Pending,
		Message: "The ledger has no entry yet. A quorum of the masters {@masters} must be online.",
	})
	LedgerSyncPending = define(Definition{
		Code: "LedgerSyncPending", Type: TypeJoinPending, Severity: Pending,
		Message: "Waiting for a copy of the ledger from one of the masters ({@masters}).",
	})
)
