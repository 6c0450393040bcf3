package condition

// Conditions of the ledger and its voters.
var (
	QuorumLost = define(Definition{
		Code: "QuorumLost", Severity: Error, SiteWide: true,
		Message: "Quorum is lost: {required} of {total} masters are required. Unreachable: {@nodes}. " +
			"Running workloads are not affected.",
		Remedy: "Start at least {missing} of the unreachable masters. If they are permanently lost, " +
			"run `muster ledger recover` on a remaining master, or on any node if no master remains.",
	})
	LedgerUnreachable = define(Definition{
		Code: "LedgerUnreachable", Severity: Error,
		Message: "No master is reachable, so this node receives no ledger updates. Running workloads are not affected.",
		Remedy:  "Check the power and the network of {@masters}.",
		Causes:  []Code{QuorumLost},
	})
	DatastoreUnreachable = define(Definition{
		Code: "DatastoreUnreachable", Severity: Error, SiteWide: true,
		Message: "The Kubernetes datastore exists only on unreachable masters.",
		Remedy: "If they are permanently lost, restore a backup: run `muster cluster snapshot list` and " +
			"`muster cluster restore` on the node that stores it. Run `muster ledger recover` only if there is no " +
			"backup, because it starts an empty cluster.",
	})
	CoordinatorElection = define(Definition{
		Code: "CoordinatorElection", Severity: Pending, SiteWide: true,
		Message: "The masters are electing a coordinator.",
	})
	LedgerSuperseded = define(Definition{
		Code: "LedgerSuperseded", Severity: Pending,
		Message: "The site was recovered as generation {new}, and this node is in generation {current}. " +
			"It follows as soon as it reaches a master of the new generation.",
	})
	LedgerBehind = define(Definition{
		Code: "LedgerBehind", Severity: Error,
		Message: "Workers have ledger entries up to index {available}, and this node has {index}. " +
			"It accepts entries only from masters, and none is reachable.",
	})
)
