package condition

// Conditions of the ledger.
var (
	QuorumLost = define(Definition{
		Code: "QuorumLost", Type: TypeQuorumLost, Severity: Error, SiteWide: true, NeedsLink: true,
		Message: "Quorum is lost: {required} of {total} masters are required. Unreachable: {@nodes}. " +
			"Pods keep running, but none is rescheduled, and no master may hold a virtual IP.",
		Remedy: Advise("Check that these masters are powered on and reachable from this node; quorum needs {missing} more. "+
			"If you are certain that they are permanently lost, run %s on a remaining master, or on any node if no master "+
			"remains.", recoverSite),
	})
	QuorumLostWithWitness = define(Definition{
		Code: "QuorumLostWithWitness", Type: TypeQuorumLost, Severity: Error, SiteWide: true, NeedsLink: true,
		Message: "Quorum is lost: a master needs the vote of the other master or of the witness. Unreachable: {@nodes}. " +
			"The witness at {witness} is unreachable too, or votes with that master. Pods keep running, but none is " +
			"rescheduled.",
		Remedy: Advise("Check the power and the network of {@nodes}, and the uplink. Run %s only if you are certain that "+
			"{@nodes} is permanently lost, and the witness does not help.", recoverSite),
	})
	QuorumLostInOverlap = define(Definition{
		Code: "QuorumLostInOverlap", Type: TypeQuorumLost, Severity: Error, SiteWide: true, NeedsLink: true,
		Message: "Quorum is lost. Unreachable: {@nodes}. This node's network {network} overlaps the mesh range " +
			"{range}, and nodes cannot connect if the LAN address of one is the mesh address of another.",
		Remedy: Advise("Check that the masters are running, and give every node a LAN address that is not among the mesh "+
			"addresses that %s lists.", OnSite.Run("muster nodes -o wide")),
	})
	LedgerUnreachable = define(Definition{
		Code: "LedgerUnreachable", Type: TypeLedgerUnavailable, Severity: Error, NeedsLink: true,
		Message: "No master is reachable, so this node receives no ledger updates. Running workloads are not affected.",
		Remedy:  Advise("Check this node's network, and the power and the network of {@masters}."),
	})
	DatastoreUnreachable = define(Definition{
		Code: "DatastoreUnreachable", Type: TypeDatastoreUnavailable, Severity: Error, SiteWide: true, NeedsLink: true,
		Message: "The Kubernetes datastore exists only on unreachable masters.",
		Remedy: Advise("Power them on. Only if you have confirmed that they are permanently lost, restore a backup: run %s and %s on the "+
			"node that stores it. Run %s only if there is no backup, because it starts an empty cluster.",
			OnNode.Run("muster snapshot list").at(chosenNode), OnNode.Run("muster snapshot restore").at(chosenNode),
			recoverSite),
	})
	CoordinatorElection = define(Definition{
		Code: "CoordinatorElection", Type: TypeLedgerUnavailable, Severity: Pending, SiteWide: true, NeedsLink: true,
		Message: "Waiting for the masters to name a coordinator.",
	})
	LedgerVoteMissing = define(Definition{
		Code: "LedgerVoteMissing", Type: TypeQuorumLost, Severity: Error, NeedsLink: true,
		Message: "This master has no vote, because its Raft log was damaged or is new, and there is no quorum without it. " +
			"Running workloads are not affected.",
		Remedy: Advise("Start the other masters and the witness, if there are any. If they are running or permanently lost, "+
			"run %s on this master.", OnNode.Run("muster site recover").at(subjectNode)),
	})
	LedgerRebuilding = define(Definition{
		Code: "LedgerRebuilding", Type: TypeDataCorrupt, Severity: Error,
		Message: "This node's copy of the ledger was damaged. It does not start K3s until a master has sent it a new one.",
		Remedy:  Advise("Check that the other masters are running, and reachable from this node."),
	})
	LedgerLost = define(Definition{
		Code: "LedgerLost", Type: TypeDataCorrupt, Severity: Error,
		Message: "This node belonged to a site, but {directory} is empty. It waits for that site, and does not start a new one.",
		Remedy: Advise("Start the site's other nodes. If this was the only master, run %s on one of them. If there are "+
			"none, copy the volumes elsewhere, and run %s.", recoverSite, OnNode.Run("muster os reset")),
	})
)

// Conditions of the ledger's voters.
var (
	VoterStillRequired = define(Definition{
		Code: "VoterStillRequired", Type: TypeRoleChanging, Severity: Pending,
		Message: "The node is no longer a master, but its vote is still required for a quorum.",
	})
	VoterAwaitsTiebreaker = define(Definition{
		Code: "VoterAwaitsTiebreaker", Type: TypeRoleChanging, Severity: Pending,
		Message: "The master will become a ledger voter once the tiebreaker is ready for it.",
	})
)
