package condition

// The state of a trial: a new image or configuration that has not passed its health check yet. The agent logs the
// Image codes, and `muster image try` reads them from the console of a virtual machine.
var (
	ImageOnTrial = define(Definition{
		Code: "ImageOnTrial", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "Image {image} in the {slot} slot has not passed its health check yet.",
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
	ImageResultDeferred = define(Definition{
		Code: "ImageResultDeferred", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "The result of the health check will be recorded when the upgrade in progress finishes.",
	})
	ConfigOnTrial = define(Definition{
		Code: "ConfigOnTrial", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "The new configuration has not passed its health check yet.",
	})
	ConfigFailed = define(Definition{
		Code: "ConfigFailed", Type: TypeConfigInvalid, Severity: Pending,
		Message: "The new configuration failed its health check. The node will roll back to the previous one.",
	})
	TrialStabilizing = define(Definition{
		Code: "TrialStabilizing", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "The node has been healthy for {elapsed} of the required {required}.",
	})
	TrialFailing = define(Definition{
		Code: "TrialFailing", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "The node is not healthy, and has used {elapsed} of its {deadline} deadline.",
	})
)

// Results of the health check. They are reported while a trial is in progress, which needs no user action, and as the
// reason for a rollback. The component argument is "K3s" or "kubelet".
var (
	NodeHealthy = define(Definition{
		Code: "NodeHealthy", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "The node is healthy in its role.",
	})
	AgentHealthy = define(Definition{
		Code: "AgentHealthy", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "The agent is running and can read its state.",
	})
	NodeAwaitsUpgrade = define(Definition{
		Code: "NodeAwaitsUpgrade", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "The node is healthy. It will upgrade to the masters' image before it starts K3s.",
	})
	AgentLoading = define(Definition{
		Code: "AgentLoading", Type: TypeNodeStarting, Severity: Pending,
		Message: "The agent is still loading its site membership.",
	})
	AgentUnresponsive = define(Definition{
		Code: "AgentUnresponsive", Type: TypeAgentDegraded, Severity: Pending,
		Message: "The agent does not respond.",
	})
	AgentCrashLooping = define(Definition{
		Code: "AgentCrashLooping", Type: TypeAgentDegraded, Severity: Pending,
		Message: "The agent exited {count} times.",
	})
	NoNetworkInterface = define(Definition{
		Code: "NoNetworkInterface", Type: TypeNetworkDegraded, Severity: Pending,
		Message: "No network interface works with this image.",
	})
	NoPeerReachable = define(Definition{
		Code: "NoPeerReachable", Type: TypeNetworkDegraded, Severity: Pending,
		Message: "No other node is reachable with this image.",
	})
	MeshAddressPending = define(Definition{
		Code: "MeshAddressPending", Type: TypeNodeStarting, Severity: Pending,
		Message: "The node's mesh address is not configured yet.",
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
	ComponentFailedOnAllMasters = define(Definition{
		Code: "ComponentFailedOnAllMasters", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "The node's {component} is not running. All reachable masters have a new image and none is serving, " +
			"so the image is the likely cause.",
	})
	ComponentCannotReachAPIServer = define(Definition{
		Code: "ComponentCannotReachAPIServer", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "The node's {component} is not running. It cannot reach an API server, although other workers can.",
	})
	ComponentAwaitsAPIServer = define(Definition{
		Code: "ComponentAwaitsAPIServer", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "The node's {component} is not running. No worker can reach an API server.",
	})
	ComponentAwaitsQuorum = define(Definition{
		Code: "ComponentAwaitsQuorum", Type: TypeDatastoreUnavailable, Severity: Pending,
		Message: "The node's {component} is not running. No other master is serving, so etcd may lack quorum.",
	})
	ComponentAwaitsDatastore = define(Definition{
		Code: "ComponentAwaitsDatastore", Type: TypeDatastoreUnavailable, Severity: Pending,
		Message: "The node's {component} is not running. No other master is serving, so the datastore may be down.",
	})
	ComponentAwaitsEtcdSpace = define(Definition{
		Code: "ComponentAwaitsEtcdSpace", Type: TypeDatastoreUnavailable, Severity: Pending,
		Message: "The node's {component} is not running. Etcd is full and rejects writes.",
	})
	KubeletAwaitsCompaction = define(Definition{
		Code: "KubeletAwaitsCompaction", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "K3s may still be compacting its datastore, which it does before it starts the kubelet.",
	})
	KubeletAwaitsImageImport = define(Definition{
		Code: "KubeletAwaitsImageImport", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "K3s is importing container images from disk, which it does before it starts the kubelet.",
	})
	CustomCheckFailed = define(Definition{
		Code: "CustomCheckFailed", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "The node is healthy, but its custom health check fails: {error}.",
	})
	NetworkStageRunning = define(Definition{
		Code: "NetworkStageRunning", Type: TypeNodeStarting, Severity: Pending,
		Message: "The cloud-config's network stage is still running.",
	})
	ConfigBrokeDNS = define(Definition{
		Code: "ConfigBrokeDNS", Type: TypeNetworkDegraded, Severity: Pending,
		Message: "DNS names no longer resolve.",
	})
	ConfigLostRelays = define(Definition{
		Code: "ConfigLostRelays", Type: TypeRemoteAccessDegraded, Severity: Pending,
		Message: "The node is no longer connected to any of the relays that it reached before.",
		Remedy: "Check the proxy settings and p2p.relays. To replace all relays, add a new one first. To use none, " +
			"set `relays: []`.",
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
		Remedy: "Run `muster os upgrade` to write it again.",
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
	BootImageUnknown = define(Definition{
		Code: "BootImageUnknown", Type: TypeBootFailed, Severity: Warning,
		Message: "The running image cannot be identified, so its health is not checked: {error}.",
	})
	BootNotRecorded = define(Definition{
		Code: "BootNotRecorded", Type: TypeBootFailed, Severity: Warning,
		Message: "This boot cannot be recorded as successful: {error}. " +
			"After a few more boots, the boot loader selects the other slot.",
	})
	BootRefreshFailed = define(Definition{
		Code: "BootRefreshFailed", Type: TypeBootFailed, Severity: Warning,
		Message: "GRUB's script or the recovery system is out of date: {error}.",
		Remedy:  "Check the slots with `muster os status --verify`. The node tries again daily, and with the next image.",
	})
	BootMenuPasswordNotSet = define(Definition{
		Code: "BootMenuPasswordNotSet", Type: TypeConfigDrift, Severity: Warning,
		Message: "install.grub_options.password cannot be applied to the boot menu: {error}.",
	})
	EarlyBootProblem = define(Definition{
		Code: "EarlyBootProblem", Type: TypeBootFailed, Severity: Warning,
		Message: "The initramfs reported a problem: {problem}.",
	})
)
