package condition

// Phases of a rollout.
var (
	RolloutPaused = define(Definition{
		Code: "RolloutPaused", Severity: Pending,
		Message: "The rollout is paused.",
	})
	RolloutHalted = define(Definition{
		Code: "RolloutHalted", Severity: Warning,
		Message: "The rollout is halted.",
	})
	RolloutRollingBack = define(Definition{
		Code: "RolloutRollingBack", Severity: Pending,
		Message: "All upgraded nodes roll back to their previous image.",
		Remedy:  "Run `muster rollout resume` to continue with {image}.",
	})
	RolloutUndone = define(Definition{
		Code: "RolloutUndone", Severity: Pending,
		Message: "The rollout was undone.",
	})
	MasterNotStaged = define(Definition{
		Code: "MasterNotStaged", Severity: Warning,
		Message: "No node reboots until master {@node} has staged {image}.",
	})
)

// Reasons why a rollout halts. The ledger stores them, followed by the cause that the node reported.
var (
	NodeRolledBack = define(Definition{
		Code: "NodeRolledBack", Severity: Warning,
		Message: "{@node} rolled back from {image} to {previous}.",
	})
	NodeRefusedImage = define(Definition{
		Code: "NodeRefusedImage", Severity: Warning,
		Message: "{@node} refused {image} without a reboot.",
	})
	HaltedByRollback = define(Definition{
		Code: "HaltedByRollback", Severity: Warning,
		Message: "The node did not blame the image.",
		Remedy: "Run `muster state` on {@node} for details. " +
			"Run `muster rollout resume` to continue, or `muster rollout undo` to roll back the upgraded nodes.",
	})
	HaltedByFaultyImage = define(Definition{
		Code: "HaltedByFaultyImage", Severity: Warning,
		Message: "The image is faulty on that hardware model.",
		Remedy: "Run `muster rollout start` with a fixed image, `muster rollout resume` to continue on other models, " +
			"or `muster rollout undo` to roll back the upgraded nodes.",
	})
	UpgradeStuck = define(Definition{
		Code: "UpgradeStuck", Severity: Warning,
		Message: "{@node} has not been healthy since it rebooted into {image}.",
		Remedy: "Check the node. If it is lost, run `muster node remove {@node} --yes`. " +
			"To continue without it, run `muster rollout pause {@node}` and `muster rollout resume`.",
	})
	TargetLacksMasterArchitecture = define(Definition{
		Code: "TargetLacksMasterArchitecture", Severity: Warning,
		Message: "{image} has no build for master {@node} ({platform}), and workers must not run a newer K3s than " +
			"its 1.{minor}.",
		Remedy: "Run `muster rollout start` with an image for both architectures.",
	})
	TargetSkipsK3sVersion = define(Definition{
		Code: "TargetSkipsK3sVersion", Severity: Warning,
		Message: "{image} has K3s 1.{minor}, but the masters run 1.{current}.",
		Remedy:  "Roll out an image with K3s 1.{next} first.",
	})
)

// Reasons why a node or the whole rollout is held. The ledger stores them.
var (
	PausedByUser = define(Definition{
		Code: "PausedByUser", Severity: Pending,
		Message: "Paused by a user: {reason}.",
	})
	PausedBySiteResource = define(Definition{
		Code: "PausedBySiteResource", Severity: Pending,
		Message: "The Site resource in Kubernetes sets `paused`.",
	})
	TooManyHolds = define(Definition{
		Code: "TooManyHolds", Severity: Warning,
		Message: "Too many nodes are held.",
		Remedy:  "Resume or remove some of them, then run `muster rollout resume`.",
	})
	LeaseUnused = define(Definition{
		Code: "LeaseUnused", Severity: Warning,
		Message: "The node had the restart lease for {duration} and did not reboot.",
	})
	HoldExpires = define(Definition{
		Code: "HoldExpires", Severity: Pending,
		Message: "The hold ends on {time}.",
	})
)

// Reasons why a rollout skips a node.
var (
	NodeHeld = define(Definition{
		Code: "NodeHeld", Severity: Pending,
		Message: "The node is held on its image.",
		Remedy:  "Run `muster rollout resume {@node}` to include it again.",
	})
	UpgradeNeedsMembership = define(Definition{
		Code: "UpgradeNeedsMembership", Severity: Pending,
		Message: "The node is not a member of this site.",
	})
	UpgradeNeedsOSImage = define(Definition{
		Code: "UpgradeNeedsOSImage", Severity: Pending,
		Message: "The node does not run from an OS image.",
	})
	NodeNotSelected = define(Definition{
		Code: "NodeNotSelected", Severity: Pending,
		Message: "The node does not have the labels that the rollout selects.",
	})
	NoRollbackImage = define(Definition{
		Code: "NoRollbackImage", Severity: Warning,
		Message: "The node has no other good image to roll back to.",
	})
	IntermediateImageMissing = define(Definition{
		Code: "IntermediateImageMissing", Severity: Warning,
		Message: "The node runs {current}. {image} requires a newer image first, but the rollout names none.",
	})
	TargetLacksArchitecture = define(Definition{
		Code: "TargetLacksArchitecture", Severity: Warning,
		Message: "{image} has no build for the node's architecture ({platform}).",
	})
	TargetDowngradesK3s = define(Definition{
		Code: "TargetDowngradesK3s", Severity: Warning,
		Message: "K3s 1.{current} has migrated the datastore, and 1.{minor} cannot read it.",
		Remedy:  "Roll out an image with K3s 1.{current}.",
	})
	TargetQuarantined = define(Definition{
		Code: "TargetQuarantined", Severity: Warning,
		Message: "{image} is quarantined for the node's hardware model.",
	})
)

// Progress of a node's upgrade.
var (
	UpgradeQueued = define(Definition{
		Code: "UpgradeQueued", Severity: Pending,
		Message: "The node is next.",
	})
	UpgradeAboutToReboot = define(Definition{
		Code: "UpgradeAboutToReboot", Severity: Pending,
		Message: "The node is about to reboot.",
	})
	UpgradeRebooting = define(Definition{
		Code: "UpgradeRebooting", Severity: Pending,
		Message: "The node has not returned from its reboot yet.",
	})
	UpgradeRebooted = define(Definition{
		Code: "UpgradeRebooted", Severity: Pending,
		Message: "The node has just returned from its reboot.",
	})
	UpgradeNotHealthy = define(Definition{
		Code: "UpgradeNotHealthy", Severity: Pending,
		Message: "The node is not healthy.",
	})
	UpgradeSoaking = define(Definition{
		Code: "UpgradeSoaking", Severity: Pending,
		Message: "The node must stay healthy for {duration}.",
	})
	UpgradeCatchingUp = define(Definition{
		Code: "UpgradeCatchingUp", Severity: Pending,
		Message: "The node's K3s 1.{minor} is incompatible with the masters, so it upgrades to their image before it " +
			"starts K3s.",
	})
	UpgradeDeferred = define(Definition{
		Code: "UpgradeDeferred", Severity: Pending,
		Message: "The node is unreachable. It catches up when it returns.",
	})
	NodeJustDiscovered = define(Definition{
		Code: "NodeJustDiscovered", Severity: Pending,
		Message: "The node has just become reachable.",
	})
	NoCauseReported = define(Definition{
		Code: "NoCauseReported", Severity: Pending,
		Message: "The node reports no cause.",
		Remedy:  "Run `muster why` on {@node}.",
	})
	NodeBlocksIngress = define(Definition{
		Code: "NodeBlocksIngress", Severity: Warning,
		Message: "A firewall on {@node} has dropped inbound traffic on muster0 since the node rebooted into {image}.",
		Remedy:  "Run `muster rollout undo` to roll back the image.",
	})
)

// Reasons why a node does not get the restart lease for an upgrade.
var (
	WaitingForStaging = define(Definition{
		Code: "WaitingForStaging", Severity: Pending,
		Message: "Waiting for all nodes to stage the image.",
	})
	WaitingForWindow = define(Definition{
		Code: "WaitingForWindow", Severity: Pending,
		Message: "Waiting for the maintenance window, which opens on {time}.",
	})
	WaitingForCanary = define(Definition{
		Code: "WaitingForCanary", Severity: Pending,
		Message: "Waiting for {@node} to try {image} first.",
	})
	WaitingForEarlierUpgrade = define(Definition{
		Code: "WaitingForEarlierUpgrade", Severity: Pending,
		Message: "Waiting for {@node} to finish an earlier upgrade before any node tries {image}.",
	})
	WaitingForIntermediateImage = define(Definition{
		Code: "WaitingForIntermediateImage", Severity: Pending,
		Message: "Waiting for {@node} to upgrade to {image} first.",
	})
	WaitingForMasterUpgrade = define(Definition{
		Code: "WaitingForMasterUpgrade", Severity: Pending,
		Message: "Waiting for master {@node} to finish its upgrade.",
	})
	WaitingForMasterK3s = define(Definition{
		Code: "WaitingForMasterK3s", Severity: Pending,
		Message: "Waiting for master {@node} to run K3s 1.{minor}.",
	})
	WaitingForHostK3s = define(Definition{
		Code: "WaitingForHostK3s", Severity: Pending,
		Message: "Waiting for master {@node}, which runs its own OS, to run K3s 1.{minor}.",
		Remedy:  "Run `muster join --k3s VERSION` on {@node}.",
	})
	WaitingForOfflineMaster = define(Definition{
		Code: "WaitingForOfflineMaster", Severity: Pending,
		Message: "Waiting for master {@node}, which is unreachable.",
		Remedy:  "Start it, or run `muster node remove {@node} --yes`.",
	})
	WaitingForUnhealthyMaster = define(Definition{
		Code: "WaitingForUnhealthyMaster", Severity: Pending,
		Message: "Waiting for master {@node} to become healthy.",
	})
	MaxUnavailableReached = define(Definition{
		Code: "MaxUnavailableReached", Severity: Pending,
		Message: "{unavailable} of {workers} workers are unavailable, which is the limit.",
	})
)

// Reasons why a node does not get a restart lease of any kind.
var (
	WaitingForRestore = define(Definition{
		Code: "WaitingForRestore", Severity: Pending,
		Message: "No node restarts until the cluster is restored from a snapshot.",
	})
	WaitingForReplacement = define(Definition{
		Code: "WaitingForReplacement", Severity: Pending,
		Message: "No node restarts until master {@node} is replaced ({reason}).",
	})
	WaitingForReplication = define(Definition{
		Code: "WaitingForReplication", Severity: Pending,
		Message: "Only {@node} has the latest Kubernetes writes. No node restarts until both masters have them.",
	})
	WaitingForReboot = define(Definition{
		Code: "WaitingForReboot", Severity: Pending,
		Message: "Waiting for the requested reboot of {@node}.",
	})
	WaitingForConfigTrial = define(Definition{
		Code: "WaitingForConfigTrial", Severity: Pending,
		Message: "Waiting for {@node} to try a configuration first.",
		Remedy:  "Run `muster config status` for its progress.",
	})
	WaitingForK3sRestart = define(Definition{
		Code: "WaitingForK3sRestart", Severity: Pending,
		Message: "Waiting for K3s on {@node} to restart.",
	})
	WaitingForK3sRecovery = define(Definition{
		Code: "WaitingForK3sRecovery", Severity: Pending,
		Message: "Waiting for K3s on {@node} to become healthy after its restart.",
		Remedy:  "Run `muster why` on {@node}.",
	})
	WaitingForUnhealthyNode = define(Definition{
		Code: "WaitingForUnhealthyNode", Severity: Pending,
		Message: "Waiting for {@node} to become healthy after its restart.",
		Remedy:  "Run `muster why` on {@node}. To continue without it, run `muster node remove {@node} --yes`.",
	})
	WaitingForOfflineNode = define(Definition{
		Code: "WaitingForOfflineNode", Severity: Pending,
		Message: "Waiting for {@node} to return from its restart.",
		Remedy:  "If it is lost, run `muster node remove {@node} --yes`.",
	})
	ImageFailedOnPeer = define(Definition{
		Code: "ImageFailedOnPeer", Severity: Warning,
		Message: "{@node} rebooted into the same image and rolled back.",
		Remedy: "Run `muster state` on {@node} for the cause, or `muster reboot --force` to try the image on this " +
			"node.",
	})
	ConfigFailedOnPeer = define(Definition{
		Code: "ConfigFailedOnPeer", Severity: Warning,
		Message: "{@node} applied the same configuration and rolled back.",
		Remedy:  "Run `muster config status` for the cause.",
	})
)

// Progress of the site's configuration.
var (
	ConfigHalted = define(Definition{
		Code: "ConfigHalted", Severity: Warning,
		Message: "The configuration failed on {@node}.",
		Remedy: "Run `muster config apply` with a fixed configuration, or `muster config undo` to return to the " +
			"previous one.",
	})
	ConfigWithheld = define(Definition{
		Code: "ConfigWithheld", Severity: Pending,
		Message: "The node keeps its configuration, because the new one failed on another node.",
	})
	ConfigNodeLost = define(Definition{
		Code: "ConfigNodeLost", Severity: Warning,
		Message: "The node did not return after it applied the configuration.",
		Remedy:  "Check the node.",
	})
	ConfigDeferred = define(Definition{
		Code: "ConfigDeferred", Severity: Pending,
		Message: "The node applies the configuration when it returns.",
	})
	ConfigOverridden = define(Definition{
		Code: "ConfigOverridden", Severity: Pending,
		Message: "A user changed the configuration on the node.",
		Remedy:  "Run `muster config resume` on it to follow the site again.",
	})
	ConfigFileDiffers = define(Definition{
		Code: "ConfigFileDiffers", Severity: Pending,
		Message: "The node's configuration file differs from this node's, so it keeps it.",
		Remedy:  "Run `muster config resume` on it to follow the site.",
	})
)

// Reasons why a site does not take the image that a tag or the Site resource names.
var (
	ReleasePolicyInvalid = define(Definition{
		Code: "ReleasePolicyInvalid", Severity: Warning,
		Message: "The signed release policy is invalid: {error}.",
		Remedy:  "Run `cosign clean` and sign the image again.",
	})
	ReleasePolicyMissing = define(Definition{
		Code: "ReleasePolicyMissing", Severity: Warning,
		Message: "The image is not signed for the channel {channel}.",
		Remedy:  "Run `cosign sign -a channel={channel} -a seq=1`.",
	})
	ReleasePolicyOutdated = define(Definition{
		Code: "ReleasePolicyOutdated", Severity: Warning,
		Message: "Release policy {sequence} is older than policy {latest}, which this site has seen.",
	})
	ReleasePolicyExpired = define(Definition{
		Code: "ReleasePolicyExpired", Severity: Warning,
		Message: "The release policy expired on {date}.",
	})
	ReleaseHeld = define(Definition{
		Code: "ReleaseHeld", Severity: Pending,
		Message: "The publisher holds the image: {reason}.",
	})
	ReleaseNeedsNewerImage = define(Definition{
		Code: "ReleaseNeedsNewerImage", Severity: Warning,
		Message: "The image requires {minimum} or newer, but {@node} runs {current}.",
		Remedy:  "Run `muster rollout start` with an intermediate image.",
	})
	TagFollowFailed = define(Definition{
		Code: "TagFollowFailed", Severity: Warning,
		Message: "The coordinator cannot follow the tag {tag}: {error}.",
	})
	SiteResourceReplaced = define(Definition{
		Code: "SiteResourceReplaced", Severity: Warning,
		Message: "This is not the Site object that the site has followed.",
		Remedy:  "To follow it, run `kubectl annotate site site --overwrite {annotation}`.",
	})
	SiteResourceRestored = define(Definition{
		Code: "SiteResourceRestored", Severity: Warning,
		Message: "The site has already followed generation {generation} of this object, so the datastore was " +
			"restored.",
		Remedy: "To follow it, run `kubectl annotate site site --overwrite {annotation}`.",
	})
)
