package condition

// Reasons why the discovered nodes cannot bootstrap a site. Nodes have no unique names yet and often share a hostname,
// so {name} and {names} are hostnames followed by the last characters of the node ID.
var (
	PolicyMismatch = define(Definition{
		Code: "PolicyMismatch", Type: TypeConfigInvalid, Severity: Error,
		Message: "{name} is configured with a different site policy than this node: {differences}.",
		Remedy:  Advise("Correct one of the two configurations."),
	})
	TooFewNodes = define(Definition{
		Code: "TooFewNodes", Type: TypeSiteForming, Severity: Pending,
		Message: "Bootstrapping the site requires {required} nodes (minimum_nodes: {minimum}, masters: {masters}). " +
			"Present: {names}.",
		Remedy: Advise("Start {missing} more with the same token."),
	})
	FounderLimitReached = define(Definition{
		Code: "FounderLimitReached", Type: TypeSiteForming, Severity: Pending,
		Message: "Other nodes are bootstrapping the site: {names}. This node will join afterwards.",
		Remedy:  Advise("If this persists, run %s on one of them.", OnNode.Run("muster why").at(chosenNode)),
	})
	FounderNetworkConflict = define(Definition{
		Code: "FounderNetworkConflict", Type: TypeAddressConflict, Severity: Error,
		Message: "The site cannot be bootstrapped, because the K3s network {network} contains {address}, which " +
			"{name} uses or must reach.",
		Remedy: Advise("Set k3s.args: [{flag}={free}] on all machines. Any unused network will do."),
	})
	MeshRangeRejected = define(Definition{
		Code: "MeshRangeRejected", Type: TypeAddressConflict, Severity: Error,
		Message: "The configured mesh range {range} cannot be used.",
		Remedy:  Advise("Change p2p.vpn.range on all machines, or remove it."),
	})
	NoMeshRange = define(Definition{
		Code: "NoMeshRange", Type: TypeAddressConflict, Severity: Error,
		Message: "All default mesh ranges conflict with the networks of the initial nodes. The last one tried was " +
			"{range}.",
		Remedy: Advise("Set p2p.vpn.range to an unused network on all machines."),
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
		Code: "NoPeers", Type: TypeSiteForming, Severity: Pending, NeedsLink: true,
		Message: "No other node with this token and network_id \"{network_id}\" responds (mDNS: {mdns}, DHT: {dht}, " +
			"bootstrap addresses: {bootstrap}).",
		Remedy: Advise("Check that the nodes have the same token, and share a LAN or a reachable p2p.bootstrap address."),
	})
	FoundingProposalInvalid = define(Definition{
		Code: "FoundingProposalInvalid", Type: TypeSiteForming, Severity: Error,
		Message: "The node's own bootstrap proposal is invalid: {error}.",
	})
	FoundingStalled = define(Definition{
		Code: "FoundingStalled", Type: TypeSiteForming, Severity: Error,
		Message: "The bootstrap of site {site} can be neither finished nor aborted: {online} of {total} initial " +
			"masters are online, and {required} are required. Unreachable: {@masters}.",
		Remedy: Advise("Bring them back online. If they are permanently lost, run %s on the other initial nodes.",
			InShell.Run("muster site abandon").at(chosenNode)),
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
		Remedy: Advise("Run %s, or with --site.", OnMaster.Run("muster node approve {id}")),
	})
	MachinePending = define(Definition{
		Code: "MachinePending", Type: TypeJoinPending, Severity: Warning,
		Message: "A machine asks to join from {source}: ID {id}, serial number {serial}, MAC address {macs}.",
		Remedy: Advise("If you recognise it, run %s. If not, the token has leaked: run %s.",
			OnSite.Run("muster node approve {id}"), OnSite.Run("muster token rotate")),
	})
	MachineHasReplacedToken = define(Definition{
		Code: "MachineHasReplacedToken", Type: TypeJoinPending, Severity: Warning,
		Message: "A machine with a replaced token tries to join from {source}: ID {id}.",
		Remedy:  Advise("If it is yours, run %s.", OnSite.Run("muster node approve {id}")),
	})
	LANApprovalUnused = define(Definition{
		Code: "LANApprovalUnused", Type: TypeJoinPending, Severity: Warning,
		Message: "{admin} has approved machines on the LAN in advance (remaining: {count}).",
		Remedy:  Advise("Connect the machines, or withdraw the approval with %s.", OnSite.Run("muster node approve --lan 0")),
	})
	RevokedByPeer = define(Definition{
		Code: "RevokedByPeer", Type: TypeMembershipLost, Severity: Error,
		Message: "{@peer} reports that this node was revoked.",
		Remedy: Advise("Run %s to see why. To use the machine again, wipe its state directory and give it the site's new "+
			"token.", OnMaster.Run("muster site ledger revoked/")),
	})
	TokenReplaced = define(Definition{
		Code: "TokenReplaced", Type: TypeMembershipLost, Severity: Error,
		Message: "{@peer} reports that this node's token was replaced and is no longer accepted.",
		Remedy:  Advise("Run %s, or put the current token into the cloud-config.", OnMaster.Run("muster node approve {id}")),
	})
)
