package condition

// Conditions of the cluster's etcd.
var (
	EtcdFull = define(Definition{
		Code: "EtcdFull", Type: TypeDatastoreUnavailable, Severity: Error, SiteWide: true,
		Message: "Kubernetes accepts no writes because etcd has reached its size limit. " +
			"The masters compact and defragment it every two minutes.",
		Remedy: Advise("If it fills up again, add `--etcd-arg=quota-backend-bytes=8589934592` to k3s.args on all masters, " +
			"or delete unused objects."),
	})
	EtcdQuorumLost = define(Definition{
		Code: "EtcdQuorumLost", Type: TypeDatastoreUnavailable, Severity: Error, SiteWide: true, NeedsLink: true,
		Message: "Kubernetes accepts no writes because etcd has lost quorum. " +
			"It needs {needed} of its {total} members, and K3s is not running on {@nodes}.",
		Remedy: Advise("Run %s on {@nodes}.", OnNode.Run("muster why").at("{@nodes}")),
	})
)

// Reasons why the agent does not start K3s.
var (
	NodeRemoved = define(Definition{
		Code: "NodeRemoved", Type: TypeMembershipLost, Severity: Error,
		Message: "The node was removed from the site and runs none of its services.",
		Remedy: Advise("Copy the volumes that you need. Then run %s on it, which erases them, to rejoin as a new node.",
			OnNode.Run("muster os reset").at(subjectNode)),
	})
	K3sNotStarted = define(Definition{
		Code: "K3sNotStarted", Type: TypeNodeStarting, Severity: Pending,
		Message: "The agent has not tried to start K3s yet.",
	})
	K3sStartFailed = define(Definition{
		Code: "K3sStartFailed", Type: TypeKubernetesNotReady, Severity: Error,
		Message: "K3s cannot be started: {error}.",
	})
	K3sTokenPending = define(Definition{
		Code: "K3sTokenPending", Type: TypeNodeStarting, Severity: Pending,
		Message: "Waiting for the coordinator ({@coordinator}) to share the encrypted K3s {token} token with this " +
			"node.",
	})
	APIServerPending = define(Definition{
		Code: "APIServerPending", Type: TypeNodeStarting, Severity: Pending, NeedsLink: true,
		Message: "Waiting for the API server of a master ({@masters}), so that this node can join the cluster.",
	})
	MasterAddressChanged = define(Definition{
		Code: "MasterAddressChanged", Type: TypeControlPlaneDegraded, Severity: Error,
		Message: "This master joined etcd with the address {previous} and now has {current}. " +
			"The other masters still use the previous address.",
		Remedy: Advise("Give it the previous address with a DHCP reservation or the previous p2p.vpn.use, or run %s on "+
			"another master.", OnNode.Run("muster node replace {name}").at(chosenNode)),
	})
	DatastoreMismatch = define(Definition{
		Code: "DatastoreMismatch", Type: TypeConfigInvalid, Severity: Error,
		Message: "This node's configuration selects a different datastore than the site's: {difference}.",
		Remedy:  Advise("Set p2p.auto.ha.external_db as on the other masters."),
	})
)

// Conditions of a master's datastore and its backups.
var (
	DatastoreCorruptRejoining = define(Definition{
		Code: "DatastoreCorruptRejoining", Type: TypeDataCorrupt, Severity: Error,
		Message: "K3s cannot start: {error}. This master will discard its data and rejoin the other masters.",
	})
	DatastoreCorruptRestorable = define(Definition{
		Code: "DatastoreCorruptRestorable", Type: TypeDataCorrupt, Severity: Error,
		Message: "Kubernetes has lost data: {error}. No other master is serving.",
		Remedy: Advise("Run %s to restore the newest snapshot, taken at {time}. Volumes are kept.",
			OnNode.Run("muster snapshot restore {snapshot}")),
	})
	DatastoreCorruptNoSnapshot = define(Definition{
		Code: "DatastoreCorruptNoSnapshot", Type: TypeDataCorrupt, Severity: Error,
		Message: "Kubernetes has lost data: {error}. No other master is serving, and this master has no snapshot.",
		Remedy: Advise("Look for a snapshot on the other masters, or run %s with one that you keep elsewhere.",
			OnNode.Run("muster snapshot restore FILE")),
	})
	DatastoreTooNew = define(Definition{
		Code: "DatastoreTooNew", Type: TypeDatastoreUnavailable, Severity: Error,
		Message: datastoreTooNewMessage,
		Remedy: Advise("Run %s or %s to boot an image with the newer K3s version.",
			OnNode.Run("muster os rollback"), InShell.Run("muster os upgrade")),
	})
	DatastoreTooNewRestorable = define(Definition{
		Code: "DatastoreTooNewRestorable", Type: TypeDatastoreUnavailable, Severity: Error,
		Message: datastoreTooNewMessage,
		Remedy: Advise("Boot an image with the newer K3s version, or run %s to return the whole cluster to its state before "+
			"the upgrade.", OnNode.Run("muster snapshot restore {snapshot}")),
	})
	BackupStale = define(Definition{
		Code: "BackupStale", Type: TypeBackupUnavailable, Severity: Warning,
		Message: "The backup of this master's datastore on {@store} dates from {time}, and that node does not accept " +
			"newer ones.",
		Remedy: Advise("Run %s and %s on {@store}.",
			OnNode.Run("muster why").at("{@store}"), OnNode.Run("muster logs").at("{@store}")),
	})
	SnapshotKeyUnsaved = define(Definition{
		Code: "SnapshotKeyUnsaved", Type: TypeBackupUnavailable, Severity: Warning,
		Message: "The snapshot key was replaced after a user lost the admin role, or after a recovery. A key that " +
			"was saved earlier cannot decrypt new backups.",
		Remedy: Advise("Run %s on the master or on an admin's laptop, and save its output.",
			OnNode.Run("muster snapshot key").at(chosenNode)),
	})
)

const datastoreTooNewMessage = "K3s is not serving. A newer K3s version has modified the datastore, which may be the cause."

// Conditions of the tiebreaker of a site with two masters.
var (
	TiebreakerStateLost = define(Definition{
		Code: "TiebreakerStateLost", Type: TypeTiebreakerDegraded, Severity: Warning,
		Message: "The witness at {address} has lost the tiebreaker's state, so neither master may fail. With " +
			"p2p.masters: 2, the tiebreaker is replaced automatically once both masters are online.",
	})
	EtcdBehindOfflineMaster = define(Definition{
		Code: "EtcdBehindOfflineMaster", Type: TypeDatastoreUnavailable, Severity: Error, NeedsLink: true,
		Message: "{@master} accepted Kubernetes writes that were not replicated to this master.",
		Remedy:  Advise("Power on {@master}. If it is permanently lost, run %s to see what can be recovered.", recoverSite),
	})
	WitnessRequired = define(Definition{
		Code: "WitnessRequired", Type: TypeTiebreakerDegraded, Severity: Error,
		Message: "Without {@master}, this master needs the witness at {address}, which does not respond: {error}.",
		Remedy: Advise("Bring {@master} or the witness back online. If the witness has a new address, put it in p2p.witness "+
			"and run %s on this master.", applyConfig),
	})
	WitnessAddressOutdated = define(Definition{
		Code: "WitnessAddressOutdated", Type: TypeTiebreakerDegraded, Severity: Warning,
		Message: "The witness responds at {address}, but not at {recorded}, which is its address in the policy.",
		Remedy:  Advise("If it has moved, put the new address in p2p.witness and run %s.", applyConfig),
	})
	WitnessEnrolmentFailed = define(Definition{
		Code: "WitnessEnrolmentFailed", Type: TypeTiebreakerDegraded, Severity: Error,
		Message: "This master cannot enrol with the witness at {address}: {error}.",
		Remedy: Advise("Check that the witness is running. If its roster lacks the site, run %s on an admin's laptop.",
			Anywhere.Run("muster relay sync")),
	})
	WitnessNotVoting = define(Definition{
		Code: "WitnessNotVoting", Type: TypeTiebreakerDegraded, Severity: Warning, SiteWide: true,
		Message: "The site's witness does not vote, so the site may not survive the loss of a master.",
		Remedy: Advise("If this lasts, check that both masters are online and can reach the witness. If it was installed " +
			"again, switch off the old server."),
	})
	WitnessUnreachable = define(Definition{
		Code: "WitnessUnreachable", Type: TypeTiebreakerDegraded, Severity: Warning,
		Message: "The witness at {address} has not responded for {duration}: {error}. " +
			"If a master fails now, writes stop until the master or the witness is back.",
		Remedy: Advise("Check the witness, or put its new address or another witness in p2p.witness."),
	})
)

// Reasons why K3s on a node is not ready.
var (
	K3sStatusUnknown = define(Definition{
		Code: "K3sStatusUnknown", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "The status of K3s is unknown: {error}.",
	})
	K3sNotRunning = define(Definition{
		Code: "K3sNotRunning", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "K3s is not running and will be started again shortly.",
		Remedy:  Advise("Run %s to see why it exited.", showUnitLog),
	})
	K3sStarting = define(Definition{
		Code: "K3sStarting", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "K3s is starting and has no certificates yet.",
	})
	K3sExited = define(Definition{
		Code: "K3sExited", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "K3s exited and is starting again. Last error: {error}.",
		Remedy:  Advise("Run %s for the full log.", showUnitLog),
	})
	K3sCrashLooping = define(Definition{
		Code: "K3sCrashLooping", Type: TypeKubernetesNotReady, Severity: Error,
		Message: "K3s exited {count} times in a row. Last error: {error}.",
		Remedy: Advise("Run %s for the full log. A lost leader lease points to an overloaded CPU or a slow disk. If the "+
			"error names a setting, correct it in {args_key} or in the file that sets it.", showUnitLog),
	})
	K3sCertificateRejected = define(Definition{
		Code: "K3sCertificateRejected", Type: TypeClockSkew, Severity: Error,
		Message: "K3s exits because a certificate is not valid according to this node's clock. Last error: {error}.",
		Remedy: Advise("If %s is wrong on this node, configure a time server or set the clock with %s. Run %s for the full "+
			"log.", InShell.Run("date"), InShell.Run("date -s"), showUnitLog),
	})
	K3sUnresponsive = define(Definition{
		Code: "K3sUnresponsive", Type: TypeKubernetesNotReady, Severity: Error,
		Message: "K3s is running but does not respond.",
		Remedy:  restartK3sRemedy,
	})
	K3sClusterMismatch = define(Definition{
		Code: "K3sClusterMismatch", Type: TypeDataCorrupt, Severity: Error,
		Message: "K3s runs a cluster with the CA {actual}, but the site's cluster has the CA {expected}.",
		Remedy:  Advise("Restore a snapshot of the site's cluster. Run %s to list them.", OnSite.Run("muster snapshot list")),
	})
	APIServerNotReady = define(Definition{
		Code: "APIServerNotReady", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "This node's API server is not ready: {error}.",
	})
	APIServerUnreachable = define(Definition{
		Code: "APIServerUnreachable", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "No API server responds to this node: {error}.",
	})
	APIServerCertificateExpired = define(Definition{
		Code: "APIServerCertificateExpired", Type: TypeClockSkew, Severity: Error,
		Message: "This node's clock is past {time}, when the API server's certificate expires.",
		Remedy: Advise("If %s is wrong on this node, configure a time server or set the clock with %s. Otherwise the "+
			"server needs a new certificate.", InShell.Run("date"), InShell.Run("date -s")),
	})
	APIServerCertificateNotYetValid = define(Definition{
		Code: "APIServerCertificateNotYetValid", Type: TypeClockSkew, Severity: Error,
		Message: "This node's clock is before {time}, when the API server's certificate becomes valid.",
		Remedy: Advise("If %s is wrong on this node, configure a time server or set the clock with %s.",
			InShell.Run("date"), InShell.Run("date -s")),
	})
	KubeNodeNotRegistered = define(Definition{
		Code: "KubeNodeNotRegistered", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "Node {name} has not registered with Kubernetes yet.",
	})
	KubeNodeNotReported = define(Definition{
		Code: "KubeNodeNotReported", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "Node {name} has not reported its status since K3s started.",
	})
	CNIMissing = define(Definition{
		Code: "CNIMissing", Type: TypeKubernetesNotReady, Severity: Pending,
		Message: "The node is waiting for a CNI plugin, because flannel is disabled.",
		Remedy: Advise("Install one with kubectl, a manifest in the configuration, or a bundle (docs/guides/networking.md). "+
			"If you have, check its pods with %s.", Anywhere.Run("kubectl get pods --all-namespaces")),
	})
	KubeletUnresponsive = define(Definition{
		Code: "KubeletUnresponsive", Type: TypeKubernetesNotReady, Severity: Error,
		Message: "The kubelet does not renew its lease, although Kubernetes accepts writes.",
		Remedy:  restartK3sRemedy,
	})
	KubernetesWriteFailed = define(Definition{
		Code: "KubernetesWriteFailed", Type: TypeDatastoreUnavailable, Severity: Error,
		Message: "Kubernetes accepts no writes: {error}.",
	})
	AdmissionWebhookFailed = define(Definition{
		Code: "AdmissionWebhookFailed", Type: TypeDatastoreUnavailable, Severity: Error,
		Message: "Kubernetes rejects writes because an admission webhook is unavailable: {error}.",
		Remedy:  webhookRemedy,
	})
	DatastoreCorrupt = define(Definition{
		Code: "DatastoreCorrupt", Type: TypeDataCorrupt, Severity: Error,
		Message: "K3s cannot start: {error}. Last error from K3s: {exit_error}.",
	})
)

var (
	webhookRemedy = Advise("Start the webhook's server, or delete the webhook. Run %s to list them.",
		Anywhere.Run("kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations"))
	restartK3sRemedy = Advise("Run %s. Pods keep running.", InShell.Run("systemctl restart {unit}"))
)

// Problems of a node that is Ready.
var (
	ClockSkew = define(Definition{
		Code: "ClockSkew", Type: TypeClockSkew, Severity: Warning,
		Message: "This node's clock differs from a master's clock by {offset} (negative if it is behind).",
		Remedy:  Advise("Configure a time server for both."),
	})
	KubeNodePressure = define(Definition{
		Code: "KubeNodePressure", Type: TypeResourcePressure, Severity: Error,
		Message: "Node {name} is evicting pods and not starting new ones: {reason}.",
	})
	KubeNodeCordoned = define(Definition{
		Code: "KubeNodeCordoned", Type: TypePodsNotStarting, Severity: Warning,
		Message: "Node {name} gets no new pods because it was cordoned.",
		Remedy:  Advise("Run %s.", Anywhere.Run("kubectl uncordon {name}")),
	})
	KubeNodeUninitialized = define(Definition{
		Code: "KubeNodeUninitialized", Type: TypePodsNotStarting, Severity: Error,
		Message: "Node {name} gets no pods because no cloud controller has initialised it.",
		Remedy: Advise("Install your cloud's controller, or remove disable-cloud-controller from k3s.args and run %s.",
			Anywhere.Run("kubectl taint node {name} {taint}-")),
	})
	KubeNodeTainted = define(Definition{
		Code: "KubeNodeTainted", Type: TypePodsNotStarting, Severity: Warning,
		Message: "Node {name} gets no new pods because it has the taint {taint}.",
		Remedy:  Advise("Run %s to see why.", Anywhere.Run("kubectl describe node {name}")),
	})
	KubeNodeNotUpdated = define(Definition{
		Code: "KubeNodeNotUpdated", Type: TypeAgentDegraded, Severity: Warning,
		Message: "The Node's labels and taints cannot be updated: {error}.",
	})
	KubeTaintRefused = define(Definition{
		Code: "KubeTaintRefused", Type: TypeConfigDrift, Severity: Warning,
		Message: "A worker may not change or remove its taint {taint}, because the site's configuration requires it " +
			"or Muster did not add it.",
		Remedy: Advise("Run %s.", Anywhere.Run("kubectl taint node {name} {taint}-")),
	})
	K3sSettingConflict = define(Definition{
		Code: "K3sSettingConflict", Type: TypeConfigInvalid, Severity: Warning,
		Message: "The K3s setting {flag} is set in {first} and in {second}, and K3s does not merge the values.",
		Remedy:  Advise("Remove one of them, or add + to the key of a list in the later file."),
	})
	IPForwardingDisabled = define(Definition{
		Code: "IPForwardingDisabled", Type: TypePodNetworkUnavailable, Severity: Error,
		Message: "Pods on this node have no connectivity because IP forwarding is disabled.",
		Remedy: Advise("Run %s, and remove the setting that disabled it from /etc/sysctl.d.",
			InShell.Run("sysctl -w net.ipv4.ip_forward=1")),
	})
	PodTrafficDropped = define(Definition{
		Code: "PodTrafficDropped", Type: TypePodNetworkUnavailable, Severity: Error,
		Message: "Pods on this node get no answer from cluster DNS, although it is running. A query from the pod {pod}, " +
			"which no NetworkPolicy selects, failed: {error}.",
		Remedy: Advise("Run %s, and look for a rule that drops forwarded packets.", InShell.Run("iptables-save")),
	})
	ConntrackTableFull = define(Definition{
		Code: "ConntrackTableFull", Type: TypeResourcePressure, Severity: Error,
		Message: "This node drops new connections because its conntrack table is limited to {limit} entries.",
		Remedy: Advise("Run %s, which lasts until K3s restarts. To keep the limit, add "+
			"`--kube-proxy-arg=conntrack-min={recommended}` to {args_key}.",
			InShell.Run("sysctl -w net.netfilter.nf_conntrack_max={recommended}")),
	})
	InotifyLimitReached = define(Definition{
		Code: "InotifyLimitReached", Type: TypeResourcePressure, Severity: Error,
		Message: "Pods may fail to start on this node because it has reached an inotify limit.",
		Remedy:  Advise("Run %s, and add the setting to /etc/sysctl.d.", InShell.Run("sysctl -w {sysctl}={recommended}")),
	})
	ClusterDNSUnreachable = define(Definition{
		Code: "ClusterDNSUnreachable", Type: TypePodNetworkUnavailable, Severity: Error,
		Message: "Pods on this node cannot resolve names because {server} does not respond. " +
			"Its endpoints cannot be listed: {error}.",
	})
	ClusterDNSNotReady = define(Definition{
		Code: "ClusterDNSNotReady", Type: TypePodNetworkUnavailable, Severity: Error,
		Message: "Pods cannot resolve names because no pod of the Service {service} is ready.",
		Remedy:  Advise("Run %s to see why.", Anywhere.Run("kubectl get pods -A -o wide")),
	})
	ClusterDNSUnresponsive = define(Definition{
		Code: "ClusterDNSUnresponsive", Type: TypePodNetworkUnavailable, Severity: Error,
		Message: "Pods on this node cannot resolve names reliably. DNS pods that do not answer: {silent}. Those that do: {answering}.",
		Remedy: Advise("Replace the pods with %s. If that does not help, allow UDP port 53 in the nodes' firewalls.",
			Anywhere.Run("kubectl delete pods -n kube-system -l k8s-app=kube-dns")),
	})
	PodNetworkUnreachable = define(Definition{
		Code: "PodNetworkUnreachable", Type: TypePodNetworkUnavailable, Severity: Error,
		Message: "Pods on this node cannot reach pods on {name}. DNS pods that do not answer: {silent}. Those that do: {answering}.",
		Remedy: Advise("Run %s to restore flannel's routes. If that does not help, allow flannel's packets (UDP port 8472) "+
			"in the firewall.", InShell.Run("systemctl restart {unit}")),
	})
	KubeProxyRulesMissing = define(Definition{
		Code: "KubeProxyRulesMissing", Type: TypePodNetworkUnavailable, Severity: Error,
		Message: "Pods on this node reach other pods but no Services. " +
			"The firewall rules of kube-proxy are missing, for example after `iptables -F`.",
		Remedy: Advise("Run %s. A restart of K3s would restore these rules, but not the host ports of pods.",
			OnNode.Run("muster node reboot --now")),
	})
	PodSandboxFailed = define(Definition{
		Code: "PodSandboxFailed", Type: TypePodsNotStarting, Severity: Error,
		Message: "Pods do not start on {name}: {error}.",
	})
	PodAddressesExhausted = define(Definition{
		Code: "PodAddressesExhausted", Type: TypePodsNotStarting, Severity: Error,
		Message: "Pods do not start on {name} because deleted pods still hold its pod IP addresses: {error}.",
		Remedy:  Advise("Run %s on {name} to release them.", OnNode.Run("muster node reboot").at("{name}")),
	})
	PodAdmissionFailed = define(Definition{
		Code: "PodAdmissionFailed", Type: TypePodsNotStarting, Severity: Error,
		Message: "No pod can be created in namespace {namespace} because an admission webhook is unavailable: {error}.",
		Remedy:  webhookRemedy,
	})
)

// Changes that K3s picks up only when it starts. The messages also serve as the reason of the restart's event.
var (
	K3sConfigChanged = define(Definition{
		Code: "K3sConfigChanged", Type: TypeRestartPending, Severity: Pending,
		Message: "The changed K3s configuration requires a restart of K3s.",
	})
	K3sCertificatesExpiring = define(Definition{
		Code: "K3sCertificatesExpiring", Type: TypeRestartPending, Severity: Pending,
		Message: "Renewing the expiring certificates requires a restart of K3s.",
	})
)
