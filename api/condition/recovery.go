package condition

// Conditions after a recovery of the ledger.
var (
	RecoveryUnconfirmed = define(Definition{
		Code: "RecoveryUnconfirmed", Type: TypeRecoveryBlocked, Severity: Warning,
		Message: "{@node} has recovered the ledger (generation {generation}). It is not a master, so this node does " +
			"not accept the recovery without confirmation.",
		Remedy: "If you ran `muster site recover` or `muster snapshot restore` there, see " +
			"`muster site confirm --help`. Otherwise treat that node as compromised, and run " +
			"`muster node revoke {@node}` on a master.",
	})
	RecoveryNotFollowed = define(Definition{
		Code: "RecoveryNotFollowed", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "The recovery on this node is not accepted by {@nodes}, because it has not been confirmed with a " +
			"trusted key.",
		Remedy: "Confirm it with an SSH key (`{command}`), or see `muster site confirm --help`.",
	})
)

// Reasons why `muster site recover` refuses.
var (
	QuorumExists = define(Definition{
		Code: "QuorumExists", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "There is a quorum: {@node} reports {@coordinator} as the coordinator.",
		Remedy: "If etcd has permanently lost its quorum, first run `systemctl stop muster` on the masters without " +
			"intact data.",
	})
	QuorumReachable = define(Definition{
		Code: "QuorumReachable", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "{online} of {total} masters respond, which is a quorum. They will elect a coordinator automatically.",
	})
	NewerGenerationExists = define(Definition{
		Code: "NewerGenerationExists", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "{@node} already has a newer ledger (generation {generation}), from a later recovery.",
		Remedy:  "Run `muster why` to see why this node has not switched to it.",
	})
	RivalGenerationExists = define(Definition{
		Code: "RivalGenerationExists", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "The site was recovered twice, independently. {@node} has ledger generation {other}, and this node " +
			"has generation {generation}.",
		Remedy: "Reset the nodes of the generation that you want to discard.",
	})
	NewerGenerationUnreachable = define(Definition{
		Code: "NewerGenerationUnreachable", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "{@node} is unreachable, and was last seen with a newer ledger (generation {generation}), from a " +
			"later recovery.",
		Remedy: "Make it reachable, or add --lose-newer to discard its newer data.",
	})
	NewerCopyUnreachable = define(Definition{
		Code: "NewerCopyUnreachable", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "{@node} is unreachable, and was last seen with ledger index {index}. The newest available index is " +
			"{available}.",
		Remedy: "Make it reachable, or add --lose-newer to discard its newer data.",
	})
	NewestCopyUnverified = define(Definition{
		Code: "NewestCopyUnverified", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "The worker {@node} has the newest copy of the ledger, and no master confirms its changes to " +
			"{keys}.",
		Remedy: "Make a master with that copy reachable, or add --lose-newer to continue from the masters' copy.",
	})
	IntactDatastoreElsewhere = define(Definition{
		Code: "IntactDatastoreElsewhere", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "This master's datastore is corrupt, but the one on {@master} is intact.",
		Remedy:  "Run `muster site recover` there.",
	})
	DatastoreElsewhere = define(Definition{
		Code: "DatastoreElsewhere", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "The master {@master} responds and has the Kubernetes datastore.",
		Remedy:  "Run `muster site recover` there.",
	})
	EtcdQuorumExists = define(Definition{
		Code: "EtcdQuorumExists", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "This node's Kubernetes API responds, so etcd has a quorum and the other masters' machines are " +
			"running.",
		Remedy: "Start their agents instead.",
	})
	SnapshotOfOtherCluster = define(Definition{
		Code: "SnapshotOfOtherCluster", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "The snapshot does not belong to this site's cluster.",
	})
	ServerTokenUnreadable = define(Definition{
		Code: "ServerTokenUnreadable", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "This node is a worker and cannot read the server token, which the external datastore requires.",
		Remedy:  "Bring one of the masters back.",
	})
)
