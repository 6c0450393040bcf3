package condition

// Causes of a failed health check that no controller reports.
var (
	CheckNotRun = define(Definition{
		Code: "CheckNotRun", Type: TypeHealthCheckPending, Severity: Pending,
		Message: "Waiting for a result of the {check} check.",
	})
	CheckTimedOut = define(Definition{
		Code: "CheckTimedOut", Type: TypeAgentDegraded, Severity: Error,
		Message: "The {check} check has not completed within {timeout}.",
	})
	NodeSilent = define(Definition{
		Code: "NodeSilent", Type: TypeAgentDegraded, Severity: Error,
		Message: "The node is online, but has not reported its checks recently. Its agent is starting, or its disk hangs.",
		Remedy:  "If this lasts, power the machine off and on.",
	})
	DiskUnresponsive = define(Definition{
		Code: "DiskUnresponsive", Type: TypeHardwareFault, Severity: Error,
		Message: "The disk has not completed a write within {timeout}.",
		Remedy:  "Power the machine off and on. If it happens again, replace the disk.",
	})
	DiskFilling = define(Definition{
		Code: "DiskFilling", Type: TypeResourcePressure, Severity: Warning,
		Message: "The disk of {path} has {percent}% of its {resource} left, and pods are evicted at 5%. " +
			"Its largest volume: {volume}.",
		Remedy: "Delete data that the application no longer needs, or use a larger disk.",
	})
	DiskFailing = define(Definition{
		Code: "DiskFailing", Type: TypeHardwareFault, Severity: Warning,
		Message: "The disk {device} fails its SMART health assessment.",
		Remedy:  "Check the site's backups, and replace the disk or the machine.",
	})
	LedgerNotConfirmed = define(Definition{
		Code: "LedgerNotConfirmed", Type: TypeLedgerUnavailable, Severity: Error, Causes: ledgerOutage,
		Message: "No quorum confirms the node's copy of the ledger: {error}.",
	})
	LedgerDiverged = define(Definition{
		Code: "LedgerDiverged", Type: TypeDataCorrupt, Severity: Error,
		Message: "The node's copy of the ledger differs from that of {@other} at index {index}.",
		Remedy: "Compare `muster site ledger` on both nodes. Reset the one that differs from the majority of masters, " +
			"and repeat the changes that only it had.",
	})
	AddonUnhealthy = define(Definition{
		Code: "AddonUnhealthy", Type: TypeKubernetesNotReady, Severity: Error, SiteWide: true,
		Message: "K3s's add-on {object} is not ready: {reason}.",
		Remedy:  "Run `kubectl get all -n kube-system`. K3s recreates a deleted add-on when a master reboots.",
	})
	BackupOverdue = define(Definition{
		Code: "BackupOverdue", Type: TypeBackupUnavailable, Severity: Warning, SiteWide: true,
		Message: "The CronJob {cronjob} has not completed a backup for more than {limit}.",
		Remedy:  "Read the logs of its pods, and check the uplink and the backup store.",
	})
	BackupInFuture = define(Definition{
		Code: "BackupInFuture", Type: TypeBackupUnavailable, Severity: Warning, SiteWide: true,
		Message: "The CronJob {cronjob} is dated {time}, which is in the future. It starts no backup until then.",
		Remedy:  "Check the masters' clocks. If they are right, delete the CronJob, and run `muster rollout repair`.",
	})
	BackupMaxAgeInvalid = define(Definition{
		Code: "BackupMaxAgeInvalid", Type: TypeBackupUnavailable, Severity: Warning, SiteWide: true,
		Message: "The annotation muster/backup-max-age of the CronJob {cronjob} is not a positive duration.",
		Remedy:  "Give it a value such as 90m or 26h.",
	})
	ServiceUnreachable = define(Definition{
		Code: "ServiceUnreachable", Type: TypePodNetworkUnavailable, Severity: Error,
		Message: "Pods on the node do not reach {service}: {error}.",
		Remedy:  "Check `kubectl get endpointslices,networkpolicies -A`, and the node's firewall.",
	})
	ServiceFailing = define(Definition{
		Code: "ServiceFailing", Type: TypeApplicationDegraded, Severity: Error, SiteWide: true,
		Message: "The application fails requests to {service}: {error}.",
		Remedy:  "Check its pods with `kubectl logs`, and what they depend on, such as a database.",
	})
	VolumeNotWritable = define(Definition{
		Code: "VolumeNotWritable", Type: TypeApplicationDegraded, Severity: Error,
		Message: "The pod {pod} cannot write to its volume at {path}: {error}.",
		Remedy:  "Check the volume's disk and the site's backups. Deleting the pod mounts the volume again.",
	})
	VIPNotAnswering = define(Definition{
		Code: "VIPNotAnswering", Type: TypeVIPUnavailable, Severity: Error, SiteWide: true,
		Message: "The virtual IP does not serve {service}: {error}.",
		Remedy:  "Check `kubectl get services,endpointslices -A`, and the firewall and routes of the address's master.",
	})
	ApplicationNotInstalled = define(Definition{
		Code: "ApplicationNotInstalled", Type: TypeApplicationDegraded, Severity: Error, SiteWide: true,
		Message: "The site's release is not installed yet.",
		Remedy:  "Run `muster rollout status` to see what it waits for.",
	})
	RevisionOverdue = define(Definition{
		Code: "RevisionOverdue", Type: TypeConfigDrift, Severity: Warning, SiteWide: true,
		Message: "The site does not run its configured revision, which was due by {time}.",
		Remedy: "Run `muster config status` and `muster rollout status` to see what it waits for. " +
			"The machines must be on during the maintenance window.",
	})
)
