package condition

// Reasons why the nodes that see each other cannot found a site. Nodes have no unique names yet and often share a
// hostname, so {name} and {names} are hostnames with the end of the ID.
var (
	JoinOnly = define(Definition{
		Code: "JoinOnly", Severity: Pending,
		Message: "The node is join_only, so it waits for a site that other nodes found.",
	})
	JoinOnlyNodeExcluded = define(Definition{
		Code: "JoinOnlyNodeExcluded", Severity: Pending,
		Message: "{name} does not count as a founder, because it is join_only.",
	})
	ConflictingNodeExcluded = define(Definition{
		Code: "ConflictingNodeExcluded", Severity: Warning,
		Message: "{name} does not count as a founder, because two running machines use its identity key.",
	})
	PolicyMismatch = define(Definition{
		Code: "PolicyMismatch", Severity: Error,
		Message: "{name} is configured with a different site policy than this node: {differences}.",
		Remedy:  "Correct one of the two configurations.",
	})
	TooFewNodes = define(Definition{
		Code: "TooFewNodes", Severity: Pending,
		Message: "Founding the site requires {required} nodes (minimum_nodes: {minimum}, masters: {masters}). " +
			"Present: {names}.",
		Remedy: "Start {missing} more with the same token.",
	})
	TooFewMasters = define(Definition{
		Code: "TooFewMasters", Severity: Pending,
		Message: "Only {eligible} of {required} required masters are present ({names}). The other nodes have the " +
			"static role worker. Nodes present: {present}.",
	})
	TooFewStaticMasters = define(Definition{
		Code: "TooFewStaticMasters", Severity: Pending,
		Message: "Only {eligible} of {required} required masters are present ({names}). The other nodes do not have " +
			"the static role master, and p2p.auto.enable is false. Nodes present: {present}.",
	})
	FounderLimitReached = define(Definition{
		Code: "FounderLimitReached", Severity: Pending,
		Message: "{limit} other nodes found the site, which is the maximum. This node joins afterwards.",
	})
	FounderNetworkConflict = define(Definition{
		Code: "FounderNetworkConflict", Severity: Error,
		Message: "No site is founded, because {name} has or must reach the address {address}, and K3s would use " +
			"{network} for itself.",
		Remedy: "Set k3s.args: [{flag}={free}] on all machines. Any unused network will do.",
	})
	MeshRangeRejected = define(Definition{
		Code: "MeshRangeRejected", Severity: Error,
		Message: "The configured mesh range {range} cannot be used.",
		Remedy:  "Choose another range, or omit it.",
	})
	NoMeshRange = define(Definition{
		Code: "NoMeshRange", Severity: Error,
		Message: "All default mesh ranges conflict with the founders' networks. The last one tried was {range}.",
		Remedy:  "Configure a range.",
	})
	RangeOverlapsCluster = define(Definition{
		Code: "RangeOverlapsCluster", Severity: Error,
		Message: "The range {range} overlaps {network}, which K3s uses for pods or services.",
	})
	RangeOverlapsLAN = define(Definition{
		Code: "RangeOverlapsLAN", Severity: Error,
		Message: "The range {range} overlaps {network}, a network of {name}.",
	})
	RangeContainsVIP = define(Definition{
		Code: "RangeContainsVIP", Severity: Error,
		Message: "The range {range} contains the virtual IP {address}.",
	})
	RangeContainsAddress = define(Definition{
		Code: "RangeContainsAddress", Severity: Error,
		Message: "The range {range} contains the address {address}, which {name} is configured to reach.",
	})
)
