package condition

// The state of a trial: a new image or configuration that has not passed its health check yet. The agent logs the
// Image codes, and `muster image try` reads them from the console of a virtual machine.
var (
	ImageOnTrial = define(Definition{
		Code: "ImageOnTrial", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "Image {image} has not passed its health check yet.",
	})
	ImagePassed = define(Definition{
		Code: "ImagePassed", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "Image {image} in the {slot} slot passed its health check.",
	})
	ImageFailed = define(Definition{
		Code: "ImageFailed", Type: TypeBootFailed, Severity: Pending,
		Message: "Image {image} in the {slot} slot failed its health check. The machine will reboot.",
	})
	ImageFailedWithoutFallback = define(Definition{
		Code: "ImageFailedWithoutFallback", Type: TypeBootFailed, Severity: Error,
		Message: "Image {image} in the {slot} slot failed its health check, and no other slot has a good image.",
	})
	ConfigOnTrial = define(Definition{
		Code: "ConfigOnTrial", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "The new configuration has not passed its health check yet.",
	})
)

// Results of the health check. They are reported while a trial is in progress, which needs no user action, and as the
// reason for a rollback. The component argument is "K3s" or "kubelet".
var (
	NodeHealthy = define(Definition{
		Code: "NodeHealthy", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "The node is healthy in its role.",
	})
	AgentUnresponsive = define(Definition{
		Code: "AgentUnresponsive", Type: TypeAgentDegraded, Severity: Pending,
		Message: "The agent does not respond.",
	})
	AgentCrashLooping = define(Definition{
		Code: "AgentCrashLooping", Type: TypeAgentDegraded, Severity: Pending,
		Message: "The agent exited {count} times.",
	})
	ComponentStartFailed = define(Definition{
		Code: "ComponentStartFailed", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "K3s cannot be started: {error}.",
	})
	ComponentNotReady = define(Definition{
		Code: "ComponentNotReady", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "K3s and the kubelet are running, but the node is not ready.",
	})
	ComponentFailed = define(Definition{
		Code: "ComponentFailed", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "The node's {component} is not running, although the API server of another node is available.",
	})
	ComponentFailedOnOnlyMaster = define(Definition{
		Code: "ComponentFailedOnOnlyMaster", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "The node's {component} is not running, and the node is the only master.",
	})
	CustomCheckFailed = define(Definition{
		Code: "CustomCheckFailed", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "The node is healthy, but its custom health check fails: {error}.",
	})
	RouterLost = define(Definition{
		Code: "RouterLost", Type: TypeNetworkDegraded, Severity: Pending,
		Message: "A default router answered before the change, but now {error}.",
	})
	RouterOutage = define(Definition{
		Code: "RouterOutage", Type: TypeNetworkDegraded, Severity: Pending,
		Message: "The health check waits for the default router, which unchanged nodes have lost too: {error}.",
		Remedy:  Advise("Check the router and its cable."),
	})
	ConfigBrokeDNS = define(Definition{
		Code: "ConfigBrokeDNS", Type: TypeNetworkDegraded, Severity: Pending,
		Message: "DNS names no longer resolve.",
	})
	ConfigLostRelays = define(Definition{
		Code: "ConfigLostRelays", Type: TypeRemoteAccessDegraded, Severity: Pending,
		Message: "The node is no longer connected to any of the relays that it reached before.",
		Remedy: Advise("Check the proxy settings and p2p.relays. To replace all relays, add a new one first. To use none, " +
			"set `relays: []`."),
	})
	ConfigLostAllPeers = define(Definition{
		Code: "ConfigLostAllPeers", Type: TypeNetworkDegraded, Severity: Pending,
		Message: "All other nodes have become unreachable.",
	})
	ConfigLostAllMasters = define(Definition{
		Code: "ConfigLostAllMasters", Type: TypeNetworkDegraded, Severity: Pending,
		Message: "No master is reachable any more.",
	})
	ConfigLostMaster = define(Definition{
		Code: "ConfigLostMaster", Type: TypeNetworkDegraded, Severity: Pending,
		Message: "Master {@master} has become unreachable.",
	})
)

// Other reasons for a rollback or a quarantine. They are stored on disk, where the other slot's version reads them too.
var (
	BootAttemptsExhausted = define(Definition{
		Code: "BootAttemptsExhausted", Type: TypeBootFailed, Severity: Warning,
		Message: "The image in the {slot} slot did not pass its health check within the boot attempt limit.",
	})
	BootAssessmentInconclusive = define(Definition{
		Code: "BootAssessmentInconclusive", Type: TypeBootFailed, Severity: Warning,
		Message: "The image did not pass its health check, but the cause was outside the image. It is not quarantined.",
	})
	GoodImageNotBooting = define(Definition{
		Code: "GoodImageNotBooting", Type: TypeBootFailed, Severity: Warning,
		Message: "The image in the active slot passed its health check earlier, but has failed to boot {count} times " +
			"in a row. The slot may be damaged.",
		Remedy: Advise("Run %s to write it again.", InShell.Run("muster os upgrade")),
	})
	SlotHashMismatch = define(Definition{
		Code: "SlotHashMismatch", Type: TypeBootFailed, Severity: Warning,
		Message: "The kernel or initrd in the {slot} slot does not match its hash.",
	})
	SlotUnreadable = define(Definition{
		Code: "SlotUnreadable", Type: TypeBootFailed, Severity: Warning,
		Message: "The boot loader cannot read the {slot} slot.",
	})
	KernelNotBootable = define(Definition{
		Code: "KernelNotBootable", Type: TypeBootFailed, Severity: Warning,
		Message: "The boot loader cannot start the kernel in the {slot} slot.",
	})
	ImageContractViolated = define(Definition{
		Code: "ImageContractViolated", Type: TypeBootFailed, Severity: Warning,
		Message: "The image cannot be booted: {violations}.",
	})
	ImageRolledBackManually = define(Definition{
		Code: "ImageRolledBackManually", Type: TypeUpgradeSkipped, Severity: Warning,
		Message: "A user rolled back from {image}.",
	})
	ConfigNotLoadable = define(Definition{
		Code: "ConfigNotLoadable", Type: TypeConfigInvalid, Severity: Warning,
		Message: "The agent cannot load the configuration: {error}.",
	})
	ConfigStepFailed = define(Definition{
		Code: "ConfigStepFailed", Type: TypeConfigInvalid, Severity: Warning,
		Message: "A new step of the configuration failed: {error}.",
	})
	ConfigStartsExhausted = define(Definition{
		Code: "ConfigStartsExhausted", Type: TypeConfigInvalid, Severity: Warning,
		Message: "The node started {count} times with the configuration and never became healthy.",
	})
)

// Problems of the current boot.
var (
	BootRefreshFailed = define(Definition{
		Code: "BootRefreshFailed", Type: TypeBootFailed, Severity: Warning,
		Message: "GRUB's script or the recovery system is out of date: {error}.",
		Remedy: Advise("Check the slots with %s. The node tries again daily, and with the next image.",
			OnNode.Run("muster os status --verify")),
	})
)
