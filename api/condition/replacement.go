package condition

// Conditions of a master that is unreachable.
var (
	OnlyMasterLost = define(Definition{
		Code: "OnlyMasterLost", Type: TypeQuorumLost, Severity: Error, NeedsLink: true,
		Message: "The only master is lost, and is not replaced automatically.",
		Remedy: Advise("Power it on. If it is permanently lost, run %s on the node that stores its backups.",
			OnNode.Run("muster snapshot restore").at(chosenNode)),
	})
	RebootedMasterMissing = define(Definition{
		Code: "RebootedMasterMissing", Type: TypeControlPlaneDegraded, Severity: Pending,
		Message: "The master has rebooted and is not back yet.",
		Remedy:  Advise("If it is permanently lost, run %s.", OnSite.Run("muster node replace {@node}")),
	})
	ReplacementScheduled = define(Definition{
		Code: "ReplacementScheduled", Type: TypeControlPlaneDegraded, Severity: Warning, NeedsLink: true,
		Message: "The master has been unreachable for {duration}. After {timeout} another node is promoted to " +
			"replace it.",
		Remedy: Advise("Check its power and its network."),
	})
	TiebreakerRetiring = define(Definition{
		Code: "TiebreakerRetiring", Type: TypeRoleChanging, Severity: Pending,
		Message: "The change of masters is waiting, because the site still has a tiebreaker. The tiebreaker is removed " +
			"once one master is left, or a third votes. A third can join only while both others are online.",
		Remedy: Advise("If this lasts, bring the masters and the witness back online."),
	})
	ReplacementManual = define(Definition{
		Code: "ReplacementManual", Type: TypeControlPlaneDegraded, Severity: Warning, NeedsLink: true,
		Message: "The master is unreachable. {@successor} would replace it after {timeout}, but p2p.dynamic_roles is " +
			"false.",
		Remedy: Advise("Run %s.", OnSite.Run("muster node replace {@node}")),
	})
	ReplacementDisabled = define(Definition{
		Code: "ReplacementDisabled", Type: TypeControlPlaneDegraded, Severity: Warning, NeedsLink: true,
		Message: "The master is unreachable. It would be replaced after {timeout}, but p2p.dynamic_roles is false.",
	})
	ReplacementBlocked = define(Definition{
		Code: "ReplacementBlocked", Type: TypeRoleChangeBlocked, Severity: Warning, NeedsLink: true,
		Message: "The master is unreachable and cannot be replaced now.",
	})
	EtcdPairBroken = define(Definition{
		Code: "EtcdPairBroken", Type: TypeDatastoreUnavailable, Severity: Error, NeedsLink: true,
		Message: "The master is unreachable. It and {@other} were the only etcd members, so etcd accepts no writes.",
		Remedy:  Advise("Power it on, or run %s to continue with the other master alone.", removeNode),
	})
)

// Conditions of a replacement or removal that is requested or in progress.
var (
	RejoinBlocked = define(Definition{
		Code: "RejoinBlocked", Type: TypeDataCorrupt, Severity: Error,
		Message: "The master's datastore is corrupt. It will rejoin once the other masters can run the cluster " +
			"without it.",
		Remedy: Advise("If the site has only one other master, run %s.", OnSite.Run("muster node replace {@node}")),
	})
	RemovalAwaitsStop = define(Definition{
		Code: "RemovalAwaitsStop", Type: TypeRoleChanging, Severity: Pending,
		Message: "The node is leaving its role ({reason}). Kubernetes must stop on it first.",
	})
	RemovalInProgress = define(Definition{
		Code: "RemovalInProgress", Type: TypeRoleChanging, Severity: Pending,
		Message: "The node is leaving its role ({reason}). A master is removing it from the cluster.",
	})
	SurvivorUnreachable = define(Definition{
		Code: "SurvivorUnreachable", Type: TypeRoleChangeBlocked, Severity: Error, NeedsLink: true,
		Message: "The node is leaving its role ({reason}), but {@survivor} has the only copy of etcd's data and is " +
			"unreachable.",
		Remedy: Advise("Power {@survivor} on."),
	})
	SuccessorJoining = define(Definition{
		Code: "SuccessorJoining", Type: TypeRoleChanging, Severity: Pending,
		Message: "The node is replacing {@old}, and is not a Ready master yet.",
		Remedy:  Advise("To promote another node instead, run %s.", OnSite.Run("muster node replace {@node}")),
	})
	SuccessorBlocked = define(Definition{
		Code: "SuccessorBlocked", Type: TypeRoleChangeBlocked, Severity: Error,
		Message: "{@successor} cannot join etcd while this master is unreachable.",
		Remedy:  Advise("Power it on, or run %s.", removeNode),
	})
)

// Reasons why a node cannot be replaced or removed now. They accompany a condition above, or explain a refusal.
var (
	NotMaster = define(Definition{
		Code: "NotMaster", Type: TypeRoleChangeBlocked, Severity: Warning,
		Message: "Only a master can be replaced, and the node's role is {role}.",
	})
	MasterRebooting = define(Definition{
		Code: "MasterRebooting", Type: TypeRoleChangeBlocked, Severity: Pending,
		Message: "{@master} is rebooting.",
		Remedy:  Advise("Wait until it is back."),
	})
	NoSuccessor = define(Definition{
		Code: "NoSuccessor", Type: TypeRoleChangeBlocked, Severity: Warning,
		Message: "No online worker can replace the master.",
		Remedy:  Advise("Start or add a node that may be a master."),
	})
	EtcdQuorumRequired = define(Definition{
		Code: "EtcdQuorumRequired", Type: TypeRoleChangeBlocked, Severity: Error, NeedsLink: true,
		Message: "The etcd cluster has no quorum.",
		Remedy:  Advise("Bring another master back. If none will return, run %s on a master with intact data.", recoverSite),
	})
	EtcdMemberReachable = define(Definition{
		Code: "EtcdMemberReachable", Type: TypeRoleChangeBlocked, Severity: Pending,
		Message: "Not all other masters have reported the node's etcd member as unreachable yet.",
	})
	LastEtcdCopy = define(Definition{
		Code: "LastEtcdCopy", Type: TypeRoleChangeBlocked, Severity: Error, NeedsLink: true,
		Message: "No other master's etcd responds, so the node may have the only copy of the data.",
		Remedy:  Advise("Power it on. If its disk is lost, run %s on another master to see what can be recovered.", recoverSite),
	})
	RemovalRequiresQuorum = define(Definition{
		Code: "RemovalRequiresQuorum", Type: TypeRoleChangeBlocked, Severity: Warning, NeedsLink: true,
		Message: "{online} of {total} masters are online, which is not a quorum.",
		Remedy:  Advise("Bring the other masters back. If they are permanently lost, run %s.", recoverSite),
	})
	RemovalLosesQuorum = define(Definition{
		Code: "RemovalLosesQuorum", Type: TypeRoleChangeBlocked, Severity: Warning, NeedsLink: true,
		Message: "{online} of the {total} other masters are online, which is not a quorum.",
		Remedy:  Advise("Bring the other masters back. If they are permanently lost, run %s.", recoverSite),
	})
)
