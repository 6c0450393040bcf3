package condition

// Conditions of the restart sequence, in its order.
var (
	RestartQueued = define(Definition{
		Code: "RestartQueued", Severity: Pending,
		Message: "The node waits for the coordinator to grant it a restart lease ({kind}).",
	})
	RebootNeedsNoLease = define(Definition{
		Code: "RebootNeedsNoLease", Severity: Pending,
		Message: "The node belongs to no site, so it needs no restart lease.",
	})
	RestartAwaitsQuorum = define(Definition{
		Code: "RestartAwaitsQuorum", Severity: Pending, Causes: []Code{QuorumLost},
		Message: "The masters cannot grant a restart lease without quorum. K3s keeps running until they can.",
	})
	RestartAwaitsReplacement = define(Definition{
		Code: "RestartAwaitsReplacement", Severity: Pending,
		Message: "The restart waits until the replacement of a master is complete.",
	})
	RestartAwaitsPeers = define(Definition{
		Code: "RestartAwaitsPeers", Severity: Pending,
		Message: "The reboot waits until the agent has discovered its peers.",
	})
	RestartAwaitsTiebreaker = define(Definition{
		Code: "RestartAwaitsTiebreaker", Severity: Pending,
		Message: "The reboot waits until the other master holds the tiebreaker.",
	})
	RestartHookFailed = define(Definition{
		Code: "RestartHookFailed", Severity: Pending,
		Message: "The reboot waits for the restart hook, which failed and is retried every minute: {error}.",
	})
	Draining = define(Definition{
		Code: "Draining", Severity: Pending,
		Message: "The node is draining (timeout: {timeout}). Pods left: {count}, including {pods}.",
	})
	DrainFailed = define(Definition{
		Code: "DrainFailed", Severity: Pending,
		Message: "The node's pods could not be evicted: {error}.",
	})
	DrainAwaitsDNS = define(Definition{
		Code: "DrainAwaitsDNS", Severity: Pending,
		Message: "The drain waits until cluster DNS is ready on another node.",
	})
	RestartAwaitsLeader = define(Definition{
		Code: "RestartAwaitsLeader", Severity: Pending,
		Message: "The reboot waits until another master has become the coordinator: {error}.",
	})
	Rebooting = define(Definition{
		Code: "Rebooting", Severity: Pending,
		Message: "The node is rebooting.",
	})
	AgentRestarting = define(Definition{
		Code: "AgentRestarting", Severity: Pending,
		Message: "The agent is restarting to load a new configuration.",
	})
	RebootFailed = define(Definition{
		Code: "RebootFailed", Severity: Warning,
		Message: "The reboot failed and was abandoned: {error}.",
		Remedy:  "Run `muster reboot` to request it again.",
	})
	RestartRecovering = define(Definition{
		Code: "RestartRecovering", Severity: Pending,
		Message: "The node has restarted, and holds its restart lease until it is healthy.",
	})
)

// Conditions of an OS upgrade on one node.
var (
	UpgradePending = define(Definition{
		Code: "UpgradePending", Severity: Pending,
		Message: "The upgrade to {version} is not complete.",
	})
	UpgradeImageLost = define(Definition{
		Code: "UpgradeImageLost", Severity: Pending,
		Message: "The staged image is no longer on the disk, so the node fetches it again.",
	})
	UpgradeNotArmed = define(Definition{
		Code: "UpgradeNotArmed", Severity: Warning,
		Message: "The staged image could not be armed: {error}.",
	})
	ManualUpgrade = define(Definition{
		Code: "ManualUpgrade", Severity: Warning,
		Message: "An operator installed another image on the node.",
	})
	ManualRollback = define(Definition{
		Code: "ManualRollback", Severity: Warning,
		Message: "An operator rolled the node back to its previous image.",
	})
	K3sAwaitsMasterVersion = define(Definition{
		Code: "K3sAwaitsMasterVersion", Severity: Pending,
		Message: "K3s does not start until the node has seen which version the masters run.",
	})
)

// Conditions of a configuration change on one node.
var (
	ConfigPending = define(Definition{
		Code: "ConfigPending", Severity: Pending,
		Message: "The configuration {id} is not applied yet. It needs a restart (scope: {scope}).",
	})
	ConfigRejected = define(Definition{
		Code: "ConfigRejected", Severity: Warning,
		Message: "The configuration cannot be applied on the node: {error}.",
	})
	K3sAwaitsConfig = define(Definition{
		Code: "K3sAwaitsConfig", Severity: Pending,
		Message: "K3s does not start until the node has applied revision {revision} of the site's configuration.",
	})
)
