package condition

// Phases of a rollout.
var (
	RolloutPaused = define(Definition{
		Code: "RolloutPaused", Type: TypeRolloutPaused, Severity: Pending,
		Message: "The rollout is paused.",
	})
	RolloutHalted = define(Definition{
		Code: "RolloutHalted", Type: TypeRolloutHalted, Severity: Warning,
		Message: "The rollout is halted.",
	})
	RolloutUndone = define(Definition{
		Code: "RolloutUndone", Type: TypeRolloutPaused, Severity: Pending,
		Message: "The rollout was undone.",
	})
)

var faultyImageRemedy = Advise("Run %s with a fixed image, %s to continue on any other hardware models, or %s to roll "+
	"back the upgraded nodes.", startRollout, resumeRollout, undoRollout)

// Reasons why a rollout halts. The ledger stores them, followed by the cause that the node reported.
var (
	NodeRolledBack = define(Definition{
		Code: "NodeRolledBack", Type: TypeRolloutHalted, Severity: Warning,
		Message: "{@node} rolled back from {image} to {previous}.",
	})
	NodeRefusedImage = define(Definition{
		Code: "NodeRefusedImage", Type: TypeRolloutHalted, Severity: Warning,
		Message: "{@node} rejected {image} before booting it.",
	})
	HaltedByRollback = define(Definition{
		Code: "HaltedByRollback", Type: TypeRolloutHalted, Severity: Warning,
		Message: "The node could not determine that the image caused the failure.",
		Remedy: Advise("Run %s on {@node} for details. Run %s to continue, or %s to roll back the upgraded nodes.",
			OnNode.Run("muster os status").at("{@node}"), resumeRollout, undoRollout),
	})
	HaltedByFaultyImage = define(Definition{
		Code: "HaltedByFaultyImage", Type: TypeRolloutHalted, Severity: Warning,
		Message: "The image is quarantined.",
		Remedy:  faultyImageRemedy,
	})
	HaltedByFaultyModel = define(Definition{
		Code: "HaltedByFaultyModel", Type: TypeRolloutHalted, Severity: Warning,
		Message: "The image is faulty on that hardware model.",
		Remedy:  faultyImageRemedy,
	})
	UpgradeStuck = define(Definition{
		Code: "UpgradeStuck", Type: TypeRolloutHalted, Severity: Warning,
		Message: "{@node} has not been healthy since it rebooted into {image}.",
		Remedy: Advise("Check the node. If it is lost, run %s. To continue without it, run %s and %s.",
			removeNode, OnSite.Run("muster rollout pause {@node}"), resumeRollout),
	})
	WorkloadBroken = define(Definition{
		Code: "WorkloadBroken", Type: TypeRolloutHalted, Severity: Warning,
		Message: "{workload} worked before the change, and then failed on {@node}: {reason}.",
	})
	HaltedByWorkload = define(Definition{
		Code: "HaltedByWorkload", Type: TypeRolloutHalted, Severity: Warning,
		Message: "Upgraded nodes roll back, except masters with a newer minor version of K3s. That shows whether the " +
			"image was the cause.",
	})
	RollbackCuredWorkload = define(Definition{
		Code: "RollbackCuredWorkload", Type: TypeRolloutHalted, Severity: Warning,
		Message: "It has worked there since the rollback, so the image is quarantined.",
		Remedy:  Advise("Run %s with a fixed image.", startRollout),
	})
	RollbackInconclusive = define(Definition{
		Code: "RollbackInconclusive", Type: TypeRolloutHalted, Severity: Warning,
		Message: "The image is not quarantined, because the rollback has not shown it to be the cause: {reason}.",
		Remedy: Advise("Run %s with a fixed image, or repair the workload and run %s to try this one again.",
			startRollout, resumeRollout),
	})
	TargetLacksMasterArchitecture = define(Definition{
		Code: "TargetLacksMasterArchitecture", Type: TypeRolloutHalted, Severity: Warning,
		Message: "{image} has no build for master {@node} ({platform}). That master would stay on K3s 1.{minor}, and " +
			"workers must not run a newer version.",
		Remedy: Advise("Run %s with an image for both architectures.", startRollout),
	})
	TargetSkipsK3sVersion = define(Definition{
		Code: "TargetSkipsK3sVersion", Type: TypeRolloutHalted, Severity: Warning,
		Message: "{image} has K3s {version}, but the masters run {current}. The upgrade would skip {skipped}.",
		Remedy:  Advise("Roll out an image with K3s {next} first."),
	})
)

// Reasons why a node or the whole rollout is on hold. The ledger stores them.
var (
	PausedByUser = define(Definition{
		Code: "PausedByUser", Type: TypeRolloutPaused, Severity: Pending,
		Message: "Paused by a user: {reason}.",
	})
	PausedBySiteResource = define(Definition{
		Code: "PausedBySiteResource", Type: TypeRolloutPaused, Severity: Pending,
		Message: "The Site resource in Kubernetes sets `paused`.",
	})
	TooManyHolds = define(Definition{
		Code: "TooManyHolds", Type: TypeRolloutHalted, Severity: Warning,
		Message: "Too many nodes are on hold.",
		Remedy:  Advise("Resume or remove some of them, then run %s.", resumeRollout),
	})
)

// Reasons why a rollout skips a node.
var (
	NodeHeld = define(Definition{
		Code: "NodeHeld", Type: TypeUpgradeSkipped, Severity: Pending,
		Message: "The node is on hold and keeps its current image.",
		Remedy:  Advise("Run %s to include it again.", OnSite.Run("muster rollout resume {@node}")),
	})
	TargetDowngradesK3s = define(Definition{
		Code: "TargetDowngradesK3s", Type: TypeUpgradeSkipped, Severity: Warning,
		Message: "K3s 1.{current} has migrated the datastore, and 1.{minor} cannot read it.",
		Remedy:  Advise("Roll out an image with K3s 1.{current}."),
	})
	TargetQuarantined = define(Definition{
		Code: "TargetQuarantined", Type: TypeUpgradeSkipped, Severity: Warning,
		Message: "{image} is quarantined for the node's hardware model.",
	})
)

// Progress of a node's upgrade.
var (
	UpgradeNotHealthy = define(Definition{
		Code: "UpgradeNotHealthy", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "Waiting for the node to become healthy.",
	})
	NoCauseReported = define(Definition{
		Code: "NoCauseReported", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "The node reports no cause.",
		Remedy:  Advise("Run %s on {@node}.", OnNode.Run("muster why").at("{@node}")),
	})
	NodeBlocksIngress = define(Definition{
		Code: "NodeBlocksIngress", Type: TypeRolloutHalted, Severity: Warning,
		Message: "A firewall on {@node} has dropped inbound traffic on muster0 since the node rebooted into {image}.",
		Remedy:  Advise("Run %s to roll back the image.", undoRollout),
	})
)

// Reasons why a node does not get the restart lease for an upgrade.
var (
	WaitingForWorkload = define(Definition{
		Code: "WaitingForWorkload", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "Waiting for {workload}: {reason}.",
	})
	WorkloadStalled = define(Definition{
		Code: "WorkloadStalled", Type: TypeRolloutProgressing, Severity: Pending, SiteWide: true,
		Message: "The change waits until {workload} works as it did before: {reason}.",
		Remedy:  Advise("Repair it, or run %s to continue without it.", skipGates),
	})
	WorkloadDown = define(Definition{
		Code: "WorkloadDown", Type: TypeRolloutProgressing, Severity: Warning, SiteWide: true,
		Message: "The change waits for {workload}, which worked before it and is down: {reason}.",
		Remedy: Advise("Run %s for the cause, and repair it. The change then continues. To continue without it, run %s.",
			Anywhere.Run("kubectl events -n {namespace} --types Warning"), skipGates),
	})
	WorkloadLacksImage = define(Definition{
		Code: "WorkloadLacksImage", Type: TypeRolloutProgressing, Severity: Warning, SiteWide: true,
		Message: "The change waits for {workload}, which is down because {@node} cannot pull its image: {reason}.",
		Remedy: Advise("Make the image available there, and the change continues. To move the pod to a node that has the "+
			"image instead, run %s, %s, %s and %s.", OnSite.Run("muster rollout pause"), Anywhere.Run("kubectl cordon {@node}"),
			Anywhere.Run("kubectl delete pod -n {namespace} {pod}"), Anywhere.Run("kubectl uncordon {@node}")),
	})
	WorkloadAwaitsNode = define(Definition{
		Code: "WorkloadAwaitsNode", Type: TypeRolloutProgressing, Severity: Warning, SiteWide: true,
		Message: "The change waits for {workload}, which has lacked a pod since {@node} became unreachable.",
		Remedy:  Advise("Start the node. If it is lost, run %s.", removeNode),
	})
	WorkloadsUnreadable = define(Definition{
		Code: "WorkloadsUnreadable", Type: TypeRolloutProgressing, Severity: Warning, SiteWide: true,
		Message: "The change waits, because Muster cannot check the cluster's workloads: {reason}.",
		Remedy:  Advise("Correct that, or run %s to continue without the check.", skipGates),
	})
	LastReadyPod = define(Definition{
		Code: "LastReadyPod", Type: TypeRolloutProgressing, Severity: Pending, SiteWide: true,
		Message: "{@node} does not reboot, because it runs the last ready pod of {workload}, whose other pods do not work: {reason}.",
		Remedy:  Advise("Repair the workload, or run %s to continue without it.", skipGates),
	})
	RestartAwaitsWorkloads = define(Definition{
		Code: "RestartAwaitsWorkloads", Type: TypeRestartPending, Severity: Pending,
		Message: "The node is drained, and reboots once the pods that it evicted work on other nodes.",
	})
	WaitingForResume = define(Definition{
		Code: "WaitingForResume", Type: TypeRolloutPaused, Severity: Pending,
		Message: "The site is paused, so nothing that can interrupt its application begins.",
		Remedy:  Advise("Run %s.", resumeRollout),
	})
	WaitingForWindow = define(Definition{
		Code: "WaitingForWindow", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "Waiting for the maintenance window, which opens on {time}.",
	})
	WaitingForMasterUpgrade = define(Definition{
		Code: "WaitingForMasterUpgrade", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "Waiting for master {@node} to finish its upgrade.",
	})
	WaitingForHostK3s = define(Definition{
		Code: "WaitingForHostK3s", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "Waiting for master {@node}, a package install that rollouts do not upgrade, to run K3s {version}.",
		Remedy:  Advise("Run %s on {@node}.", InShell.Run("muster deploy join --k3s VERSION").at("{@node}")),
	})
	WaitingForOfflineMaster = define(Definition{
		Code: "WaitingForOfflineMaster", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "Waiting for master {@node}, which is unreachable.",
		Remedy:  Advise("Start it, or run %s.", removeNode),
	})
)

// Conditions of an OS upgrade on one node.
var (
	UpgradePending = define(Definition{
		Code: "UpgradePending", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "The upgrade to {version} is not complete.",
	})
	ManualUpgrade = define(Definition{
		Code: "ManualUpgrade", Type: TypeUpgradeSkipped, Severity: Warning,
		Message: "An operator installed another image on the node.",
	})
	ManualRollback = define(Definition{
		Code: "ManualRollback", Type: TypeUpgradeSkipped, Severity: Warning,
		Message: "An operator rolled the node back to its previous image.",
	})
)

// The application's part in a rollout.
var (
	ApplicationLacksOS = define(Definition{
		Code: "ApplicationLacksOS", Type: TypeRolloutHalted, Severity: Warning,
		Message: "Application {version} is not installed, because its OS image is quarantined and no node runs it.",
		Remedy:  Advise("Run %s with a fixed bundle.", startRollout),
	})
	ApplicationRejected = define(Definition{
		Code: "ApplicationRejected", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "Application {version} failed its health check.",
	})
	ApplicationLacksPlatform = define(Definition{
		Code: "ApplicationLacksPlatform", Type: TypeRolloutHalted, Severity: Warning,
		Message: "Bundle {version} has no container images for {@node} ({platform}).",
		Remedy:  Advise("Add the platform to `platforms` in bundle.yaml, and pack the bundle again."),
	})
	ApplicationOnTrial = define(Definition{
		Code: "ApplicationOnTrial", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "Application {version} is being installed and checked.",
	})
	ApplicationTrialFailed = define(Definition{
		Code: "ApplicationTrialFailed", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "Application {version} failed its health check. {reason}",
	})
	ApplicationUnhealthy = define(Definition{
		Code: "ApplicationUnhealthy", Type: TypeApplicationDegraded, Severity: Warning, SiteWide: true,
		Message: "Application {version} is not healthy. {reason}",
		Remedy: Advise("Inspect it with kubectl. To restore objects that were edited or deleted, run %s.",
			OnSite.Run("muster rollout repair")),
	})
	ApplicationRepairing = define(Definition{
		Code: "ApplicationRepairing", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "The site is restoring the objects of application {version}.",
	})
	ApplicationRepairFailed = define(Definition{
		Code: "ApplicationRepairFailed", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "Application {version} is still not healthy after its repair.",
		Remedy:  Advise("Inspect it with kubectl. This ends when it recovers, or with the next bundle or values."),
	})
	ApplicationRollingBack = define(Definition{
		Code: "ApplicationRollingBack", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "The site is rolling back to application {version} with its last good values.",
	})
	ApplicationRolledBack = define(Definition{
		Code: "ApplicationRolledBack", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "The site runs application {version} again.",
		Remedy: Advise("Run %s with a fixed bundle, %s to try again, or %s to keep {version}.",
			startRollout, resumeRollout, undoRollout),
	})
	ApplicationRollbackFailed = define(Definition{
		Code: "ApplicationRollbackFailed", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "The rollback has not restored application {version}.",
		Remedy:  Advise("Run %s with a fixed bundle, or inspect the application's pods with kubectl.", startRollout),
	})
	ApplicationCannotRollBack = define(Definition{
		Code: "ApplicationCannotRollBack", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "Application {version} is not rolled back: the site has no earlier one to return to, " +
			"or a bundle sets `rollback: false`. Any of its charts that Helm has applied stay in place.",
		Remedy: Advise("Run %s with another bundle, or correct the site's values.", startRollout),
	})
	ReleaseTooFarAhead = define(Definition{
		Code: "ReleaseTooFarAhead", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "{image} has K3s {version}, but this site runs {current}. The upgrade would skip {skipped}.",
		Remedy: Advise("Set upgrade.release to a release with K3s {next} for this site alone, and apply it. Repeat that " +
			"until the site has caught up."),
	})
	ReleaseStartFailed = define(Definition{
		Code: "ReleaseStartFailed", Type: TypeUpdateUnavailable, Severity: Warning,
		Message: "Cannot start the release: {error}.",
		Remedy: Advise("The coordinator retries. To use another release, change upgrade.release, the followed tag or the " +
			"Site resource."),
	})
)
