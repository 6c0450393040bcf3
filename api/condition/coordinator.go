package condition

// Conditions of the coordinator's work.
var (
	LeadershipTransferFailed = define(Definition{
		Code: "LeadershipTransferFailed", Type: TypeLedgerUnavailable, Severity: Warning,
		Message: "The coordinator cannot transfer leadership to another master: {error}.",
	})
	RemovalAwaitsSurvivor = define(Definition{
		Code: "RemovalAwaitsSurvivor", Type: TypeRoleChanging, Severity: Pending,
		Message: "{@survivor} must restart etcd as a single-member cluster before the node can be removed.",
	})
	CleanupAwaitsAPIServer = define(Definition{
		Code: "CleanupAwaitsAPIServer", Type: TypeRoleChanging, Severity: Pending,
		Message: "The coordinator's API server must respond before former members and roles can be removed " +
			"from the cluster.",
	})
	RBACAwaitsAPIServer = define(Definition{
		Code: "RBACAwaitsAPIServer", Type: TypeRemoteAccessDegraded, Severity: Pending,
		Message: "The coordinator's API server must respond before user permissions can be applied to Kubernetes.",
	})
	FeatureLevelBlocked = define(Definition{
		Code: "FeatureLevelBlocked", Type: TypeNodeUnreachable, Severity: Warning,
		Message: "New features of this version of Muster are disabled until the node, which is offline, is upgraded.",
		Remedy:  "If it is permanently lost, run `muster node remove {@node}`.",
	})
)
