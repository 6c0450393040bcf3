package condition

// Conditions of the ledger's voters.
var (
	VoterNotResponding = define(Definition{
		Code: "VoterNotResponding", Severity: Pending,
		Message: "The master is to become a voter, but does not respond as one yet.",
	})
	VoterCatchingUp = define(Definition{
		Code: "VoterCatchingUp", Severity: Pending,
		Message: "The master becomes a voter once it has caught up with the ledger.",
	})
	VoterStillRequired = define(Definition{
		Code: "VoterStillRequired", Severity: Pending,
		Message: "The node is no longer a master, but its vote is still required for a quorum.",
	})
	VoterAwaitsWitness = define(Definition{
		Code: "VoterAwaitsWitness", Severity: Pending,
		Message: "The master becomes a voter once the witness responds.",
	})
	VoterRemovalAwaitsWitness = define(Definition{
		Code: "VoterRemovalAwaitsWitness", Severity: Pending,
		Message: "The node is no longer a master, but its vote is required until the witness responds.",
	})
	VoterAwaitsTiebreaker = define(Definition{
		Code: "VoterAwaitsTiebreaker", Severity: Pending,
		Message: "The master becomes a voter once there is a tiebreaker.",
	})
)

// Conditions of the coordinator's work.
var (
	LeadershipTransferFailed = define(Definition{
		Code: "LeadershipTransferFailed", Severity: Warning,
		Message: "The coordinator must hand over to another master, but none takes over: {error}.",
	})
	RemovalAwaitsSurvivor = define(Definition{
		Code: "RemovalAwaitsSurvivor", Severity: Pending,
		Message: "{@survivor} must restart etcd as its only member before the node is removed from the cluster.",
	})
	RemovalAwaitsAPIServer = define(Definition{
		Code: "RemovalAwaitsAPIServer", Severity: Pending,
		Message: "The coordinator's API server must respond before {@node} can be removed from the cluster.",
	})
	CleanupAwaitsAPIServer = define(Definition{
		Code: "CleanupAwaitsAPIServer", Severity: Pending,
		Message: "The coordinator's API server must respond before revoked nodes and former roles can be removed " +
			"from the cluster.",
	})
	RBACAwaitsAPIServer = define(Definition{
		Code: "RBACAwaitsAPIServer", Severity: Pending,
		Message: "The coordinator's API server must respond before user permissions can be applied to Kubernetes.",
	})
	FeatureLevelBlocked = define(Definition{
		Code: "FeatureLevelBlocked", Severity: Warning,
		Message: "New features of this version of Muster are disabled until the node, which is offline, is upgraded.",
		Remedy:  "If it is permanently lost, run `muster node remove {@node} --yes`.",
	})
)

// Conditions of the settings that are sealed to the masters.
var (
	MasterSettingsPending = define(Definition{
		Code: "MasterSettingsPending", Severity: Pending,
		Message: "The node waits for another master to seal the masters' K3s settings to it.",
	})
	MasterSettingsInvalid = define(Definition{
		Code: "MasterSettingsInvalid", Severity: Error,
		Message: "K3s does not start, because the node cannot use the masters' settings of configuration {revision}: " +
			"{error}.",
		Remedy: "Run `muster config apply` with a corrected file.",
	})
	MasterSettingsLost = define(Definition{
		Code: "MasterSettingsLost", Severity: Warning,
		Message: "The master runs without k3s.env and most of k3s.args, because they were sealed to masters that are " +
			"lost.",
		Remedy: "Run `muster config apply` with your copy of the site's file.",
	})
)

// Conditions of two sites with the same token.
var (
	SiteConflict = define(Definition{
		Code: "SiteConflict", Severity: Error,
		Message: "Site {other} ({@nodes}) has the same token as this node's site {site}. New nodes join neither.",
		Remedy: "A new site that is not in use merges automatically within a minute. Otherwise run `muster site " +
			"merge` on a master of the site to give up.",
	})
	SiteConflictAfterRecovery = define(Definition{
		Code: "SiteConflictAfterRecovery", Severity: Error,
		Message: "The site was recovered twice. This node is in generation {generation}, but generation {other} also " +
			"exists ({@nodes}).",
		Remedy: "Reset the nodes of one of the two.",
	})
	SiteConflictBlocksJoin = define(Definition{
		Code: "SiteConflictBlocksJoin", Severity: Error,
		Message: "The node joins no site, because {count} sites have its token: {sites}.",
		Remedy:  "Merge or reset all but one.",
	})
	MergePending = define(Definition{
		Code: "MergePending", Severity: Pending,
		Message: "This site is not in use yet, so it is about to merge into site {site}, which has the same token.",
	})
	MergeAwaitsReplacement = define(Definition{
		Code: "MergeAwaitsReplacement", Severity: Pending,
		Message: "The merge waits for a change of members to finish.",
	})
	MergeAwaitsReboot = define(Definition{
		Code: "MergeAwaitsReboot", Severity: Pending,
		Message: "The merge waits for a rebooting node to return.",
	})
	MergeAwaitsAPIServer = define(Definition{
		Code: "MergeAwaitsAPIServer", Severity: Pending,
		Message: "The merge waits for this node's API server, to check that the cluster is not in use.",
	})
	MergeUsageCheckFailed = define(Definition{
		Code: "MergeUsageCheckFailed", Severity: Pending,
		Message: "The merge waits for a check that the cluster is not in use: {error}.",
	})
	MergeAwaitsConsent = define(Definition{
		Code: "MergeAwaitsConsent", Severity: Pending,
		Message: "The merge waits for the other site to accept it: {error}.",
	})
	MergeFreezesAPI = define(Definition{
		Code: "MergeFreezesAPI", Severity: Pending,
		Message: "The Kubernetes API rejects changes by users while the merge is prepared.",
	})
	MergeLacksSigners = define(Definition{
		Code: "MergeLacksSigners", Severity: Warning,
		Message: "More than half of the masters must sign the merge, and {online} of {total} are online.",
		Remedy:  "Power {@master} on, or run `muster node remove {@master} --yes`.",
	})
	MergeAwaitsSignatures = define(Definition{
		Code: "MergeAwaitsSignatures", Severity: Pending,
		Message: "This site has been merged. A majority of its masters must sign the merge.",
	})
	MergeUnverified = define(Definition{
		Code: "MergeUnverified", Severity: Error,
		Message: "Site {site} reports that this site was merged into it, but this node knows too few of the signers.",
		Remedy:  "Run `muster reset` to make it a new node.",
	})
	MergeTargetUnreachable = define(Definition{
		Code: "MergeTargetUnreachable", Severity: Pending,
		Message: "This site has been merged. The node joins site {site} as soon as it discovers one of its nodes.",
		Remedy:  "To make it a new node instead, run `muster reset`.",
	})
	MergeAwaitsHealthCheck = define(Definition{
		Code: "MergeAwaitsHealthCheck", Severity: Pending,
		Message: "The node joins site {site} once its image has passed the health check.",
	})
	MergeEnrolmentRefused = define(Definition{
		Code: "MergeEnrolmentRefused", Severity: Pending,
		Message: "This site has been merged, but site {site} has not admitted the node yet: {error}.",
	})
)
