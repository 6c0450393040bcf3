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
)
