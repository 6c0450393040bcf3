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
		Remedy:  Advise("If this lasts, power the machine off and on."),
	})
	DiskUnresponsive = define(Definition{
		Code: "DiskUnresponsive", Type: TypeHardwareFault, Severity: Error,
		Message: "The disk has not completed a write within {timeout}.",
		Remedy:  Advise("Power the machine off and on. If it happens again, replace the disk."),
	})
	DiskFilling = define(Definition{
		Code: "DiskFilling", Type: TypeResourcePressure, Severity: Warning,
		Message: "The disk of {path} has {percent}% of its {resource} left, and pods are evicted at 5%. " +
			"Its largest volume: {volume}.",
		Remedy: Advise("Move data off the disk, or use a larger one. Otherwise delete data that the application no longer needs."),
	})
	DiskFailing = define(Definition{
		Code: "DiskFailing", Type: TypeHardwareFault, Severity: Warning,
		Message: "The disk {device} fails its SMART health assessment.",
		Remedy:  Advise("Check the site's backups, and replace the disk or the machine."),
	})
	LedgerNotConfirmed = define(Definition{
		Code: "LedgerNotConfirmed", Type: TypeLedgerUnavailable, Severity: Error,
		Message: "No quorum confirms the node's copy of the ledger: {error}.",
	})
	LedgerDiverged = define(Definition{
		Code: "LedgerDiverged", Type: TypeDataCorrupt, Severity: Error,
		Message: "The node's copy of the ledger differs from that of {@other} at index {index}.",
		Remedy: Advise("Compare %s on both nodes. Reset the one that differs from the majority of masters, and repeat the "+
			"changes that only it had.", OnNode.Run("muster site ledger").at(chosenNode)),
	})
	AddonUnhealthy = define(Definition{
		Code: "AddonUnhealthy", Type: TypeKubernetesNotReady, Severity: Error, SiteWide: true,
		Message: "K3s's add-on {object} is not ready: {reason}.",
		Remedy: Advise("Run %s. K3s recreates a deleted add-on when a master reboots.",
			Anywhere.Run("kubectl get all -n kube-system")),
	})
	BackupOverdue = define(Definition{
		Code: "BackupOverdue", Type: TypeBackupUnavailable, Severity: Warning, SiteWide: true,
		Message: "The CronJob {cronjob} has not completed a backup for more than {limit}.",
		Remedy:  Advise("Read the logs of its pods, and check the uplink and the backup store."),
	})
	BackupInFuture = define(Definition{
		Code: "BackupInFuture", Type: TypeBackupUnavailable, Severity: Warning, SiteWide: true,
		Message: "The CronJob {cronjob} is dated {time}, which is in the future. It starts no backup until then.",
		Remedy: Advise("Check the masters' clocks. If they are right, delete the CronJob, and run %s.",
			OnSite.Run("muster rollout repair")),
	})
	BackupMaxAgeInvalid = define(Definition{
		Code: "BackupMaxAgeInvalid", Type: TypeBackupUnavailable, Severity: Warning, SiteWide: true,
		Message: "The annotation muster/backup-max-age of the CronJob {cronjob} is not a positive duration.",
		Remedy:  Advise("Give it a value such as 90m or 26h."),
	})
	ServiceUnreachable = define(Definition{
		Code: "ServiceUnreachable", Type: TypePodNetworkUnavailable, Severity: Error,
		Message: "Pods on the node do not reach {service}: {error}.",
		Remedy: Advise("The likely cause is a NetworkPolicy: run %s. If none applies, check the node's firewall.",
			Anywhere.Run("kubectl get networkpolicies -A")),
	})
	ServiceFailing = define(Definition{
		Code: "ServiceFailing", Type: TypeApplicationDegraded, Severity: Error, SiteWide: true,
		Message: "Requests to {service} fail: {error}.",
		Remedy:  Advise("Check its routes with %s, and read the logs of its pods.", Anywhere.Run("kubectl get ingresses,services -A")),
	})
	PodsFailRequests = define(Definition{
		Code: "PodsFailRequests", Type: TypeApplicationDegraded, Severity: Error, SiteWide: true,
		Message: "Requests to {service} fail at {failing} of {total} ready pods. Pod {pod}: {error}.",
		Remedy: Advise("Run %s, and check what the pod depends on, such as a database. If the other pods work, replace it with %s.",
			Anywhere.Run("kubectl logs -n {namespace} {pod}"), Anywhere.Run("kubectl delete pod -n {namespace} {pod}")),
	})
	ServiceWithoutPods = define(Definition{
		Code: "ServiceWithoutPods", Type: TypeApplicationDegraded, Severity: Error, SiteWide: true,
		Message: "No ready pod is behind {service}.",
		Remedy: Advise("Run %s. Check that the pods are ready, and match the selector and the target port of the Service {name}.",
			Anywhere.Run("kubectl get services,pods -n {namespace} -o wide --show-labels")),
	})
	ServiceNotForwarded = define(Definition{
		Code: "ServiceNotForwarded", Type: TypeApplicationDegraded, Severity: Error, SiteWide: true,
		Message: "Requests to {service} do not reach its pods, which answer when they are asked directly: {error}.",
		Remedy: Advise("Check the load balancer, the Ingress controller and the nodes' firewalls. To rebuild a node's rules, "+
			"run %s on it.", OnNode.Run("muster node reboot")),
	})
	ServiceCertificateInvalid = define(Definition{
		Code: "ServiceCertificateInvalid", Type: TypeApplicationDegraded, Severity: Error, SiteWide: true,
		Message: "Clients cannot trust {service}: {error}.",
		Remedy:  Advise("Give it a valid certificate. If the dates are right, check the nodes' clocks."),
	})
	ServiceCertificateExpiring = define(Definition{
		Code: "ServiceCertificateExpiring", Type: TypeCertificateExpiring, Severity: Warning, SiteWide: true,
		Message: "The certificate of {service} expires at {time}.",
		Remedy:  Advise("Renew it."),
	})
	ProbeRefused = define(Definition{
		Code: "ProbeRefused", Type: TypeApplicationDegraded, Severity: Error, SiteWide: true,
		Message: "The request in the annotation muster/probe of {object} is refused: {reason}.",
		Remedy:  Advise("Correct or remove the annotation."),
	})
	VolumeNotWritable = define(Definition{
		Code: "VolumeNotWritable", Type: TypeApplicationDegraded, Severity: Error,
		Message: "The pod {pod} cannot write to its volume at {path}: {error}.",
		Remedy:  Advise("Check the volume's disk and the site's backups. Deleting the pod mounts the volume again."),
	})
	VIPNotAnswering = define(Definition{
		Code: "VIPNotAnswering", Type: TypeVIPUnavailable, Severity: Error, SiteWide: true,
		Message: "The virtual IP does not serve {service}: {error}.",
		Remedy: Advise("Check %s, and the firewall and routes of the address's master.",
			Anywhere.Run("kubectl get services,endpointslices -A")),
	})
	ClientsDropped = define(Definition{
		Code: "ClientsDropped", Type: TypeVIPUnavailable, Severity: Error,
		Message: "The node holds the virtual IP, and its firewall or routes drop the clients of {service}: " +
			"requests from {client} reach the node, but no answer leaves it.",
		Remedy: Advise("Look for a rule that drops them with %s, and check the way back with %s.",
			InShell.Run("iptables-save"), InShell.Run("ip route get {client}")),
	})
	ApplicationNotInstalled = define(Definition{
		Code: "ApplicationNotInstalled", Type: TypeApplicationDegraded, Severity: Error, SiteWide: true,
		Message: "The site's release is not installed yet.",
		Remedy:  Advise("Run %s to see what it waits for.", OnSite.Run("muster rollout status")),
	})
	RevisionOverdue = define(Definition{
		Code: "RevisionOverdue", Type: TypeConfigDrift, Severity: Warning, SiteWide: true,
		Message: "The site does not run its configured revision, which was due by {time}.",
		Remedy: Advise("Run %s and %s to see what it waits for. The machines must be on when the change is due.",
			OnSite.Run("muster config status"), OnSite.Run("muster rollout status")),
	})
)
