package condition

// Conditions after a recovery of the ledger.
var (
	RecoveryUnconfirmed = define(Definition{
		Code: "RecoveryUnconfirmed", Type: TypeRecoveryBlocked, Severity: Warning,
		Message: "{@node} has recovered the ledger (generation {generation}). It is not a master, so this node does " +
			"not accept the recovery without confirmation.",
		Remedy: Advise("If you ran %s or %s there, see %s. Otherwise treat that node as compromised, and run %s.", recoverSite,
			OnNode.Run("muster snapshot restore").at(chosenNode), Anywhere.Run("muster site confirm --help"),
			OnMaster.Run("muster node revoke {@node}")),
	})
	RecoveryNotFollowed = define(Definition{
		Code: "RecoveryNotFollowed", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "The recovery on this node is not accepted by {@nodes}, because it has not been confirmed with a " +
			"trusted key.",
		Remedy: Advise("Confirm it with an SSH key (%s), or see %s.",
			Anywhere.Run("echo '{statement}' | ssh-keygen -Y sign -n muster-recovery -f ~/.ssh/id_ed25519 | "+
				"ssh {@node} sudo muster site confirm --signature -"),
			Anywhere.Run("muster site confirm --help")),
	})
)

// Reasons why `muster site recover` refuses.
var (
	QuorumExists = define(Definition{
		Code: "QuorumExists", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "There is a quorum: {@node} reports {@coordinator} as the coordinator.",
		Remedy: Advise("If etcd has permanently lost its quorum, first run %s on the masters without intact data.",
			InShell.Run("systemctl stop muster").at(chosenNode)),
	})
	QuorumReachable = define(Definition{
		Code: "QuorumReachable", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "{online} of {total} masters respond, which is a quorum. They will elect a coordinator automatically.",
	})
	NewerGenerationExists = define(Definition{
		Code: "NewerGenerationExists", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "{@node} already has a newer ledger (generation {generation}), from a later recovery.",
		Remedy:  Advise("Run %s to see why this node has not switched to it.", OnNode.Run("muster why")),
	})
	RivalGenerationExists = define(Definition{
		Code: "RivalGenerationExists", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "The site was recovered twice, independently. {@node} has ledger generation {other}, and this node " +
			"has generation {generation}.",
		Remedy: Advise("Reset the nodes of the generation that you want to discard."),
	})
	NewerGenerationUnreachable = define(Definition{
		Code: "NewerGenerationUnreachable", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "{@node} is unreachable, and was last seen with a newer ledger (generation {generation}), from a " +
			"later recovery.",
		Remedy: Advise("Make it reachable, or add --lose-newer to discard its newer data."),
	})
	NewerCopyUnreachable = define(Definition{
		Code: "NewerCopyUnreachable", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "{@node} is unreachable, and was last seen with ledger index {index}. The newest available index is " +
			"{available}.",
		Remedy: Advise("Make it reachable, or add --lose-newer to discard its newer data."),
	})
	NewestCopyUnverified = define(Definition{
		Code: "NewestCopyUnverified", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "The worker {@node} has the newest copy of the ledger, and no master confirms its changes to " +
			"{keys}.",
		Remedy: Advise("Make a master with that copy reachable, or add --lose-newer to continue from the masters' copy."),
	})
	IntactDatastoreElsewhere = define(Definition{
		Code: "IntactDatastoreElsewhere", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "This master's datastore is corrupt, but the one on {@master} is intact.",
		Remedy:  Advise("Run %s there.", recoverSite),
	})
	DatastoreElsewhere = define(Definition{
		Code: "DatastoreElsewhere", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "The master {@master} responds and has the Kubernetes datastore.",
		Remedy:  Advise("Run %s there.", recoverSite),
	})
	EtcdQuorumExists = define(Definition{
		Code: "EtcdQuorumExists", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "This node's Kubernetes API responds, so etcd has a quorum and the other masters' machines are " +
			"running.",
		Remedy: Advise("Start their agents instead."),
	})
	SnapshotOfOtherCluster = define(Definition{
		Code: "SnapshotOfOtherCluster", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "The snapshot does not belong to this site's cluster.",
	})
	ServerTokenUnreadable = define(Definition{
		Code: "ServerTokenUnreadable", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "This node is a worker and cannot read the server token, which the external datastore requires.",
		Remedy:  Advise("Bring one of the masters back."),
	})
)
