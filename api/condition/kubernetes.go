package condition

// Conditions of the cluster's etcd.
var (
	EtcdFull = define(Definition{
		Code: "EtcdFull", Severity: Error, SiteWide: true,
		Message: "Kubernetes accepts no writes because etcd has reached its size limit. " +
			"The masters compact and defragment it every two minutes.",
		Remedy: "If it fills up again, delete unused objects, " +
			"or add `--etcd-arg=quota-backend-bytes=8589934592` to k3s.args on all masters.",
	})
	EtcdQuorumLost = define(Definition{
		Code: "EtcdQuorumLost", Severity: Error, SiteWide: true, Causes: []Code{QuorumLost, EtcdFull},
		Message: "Kubernetes accepts no writes because etcd has lost quorum. " +
			"It needs {needed} of its {total} members, and K3s is not running on {@nodes}.",
		Remedy: "Run `muster why` on {@nodes}.",
	})
)

// etcdOutage lists the conditions that make API servers fail on every node.
var etcdOutage = []Code{EtcdFull, EtcdQuorumLost}

// Reasons why K3s on a node is not ready.
var (
	K3sUnmanaged = define(Definition{
		Code: "K3sUnmanaged", Severity: Pending,
		Message: "K3s keeps running while the agent determines this node's role.",
	})
	K3sStatusUnknown = define(Definition{
		Code: "K3sStatusUnknown", Severity: Pending, Causes: etcdOutage,
		Message: "The status of K3s is unknown: {error}.",
	})
	K3sNotRunning = define(Definition{
		Code: "K3sNotRunning", Severity: Pending,
		Message: "K3s is not running and will be started again shortly.",
		Remedy:  "Run `journalctl -u {unit}` to see why it exited.",
	})
	K3sStarting = define(Definition{
		Code: "K3sStarting", Severity: Pending,
		Message: "K3s is starting and has no certificates yet.",
	})
	K3sExited = define(Definition{
		Code: "K3sExited", Severity: Pending,
		Message: "K3s exited and is starting again. Last error: {error}.",
		Remedy:  k3sExitRemedy,
	})
	K3sCrashLooping = define(Definition{
		Code: "K3sCrashLooping", Severity: Error,
		Message: "K3s exited {count} times in a row. Last error: {error}.",
		Remedy:  k3sExitRemedy,
	})
	K3sCertificateRejected = define(Definition{
		Code: "K3sCertificateRejected", Severity: Error,
		Message: "K3s exits because a certificate is not valid at this node's time. Last error: {error}.",
		Remedy:  setClockRemedy + " Run `journalctl -u {unit}` for the full log.",
	})
	K3sUnresponsive = define(Definition{
		Code: "K3sUnresponsive", Severity: Error,
		Message: "K3s is running but does not respond.",
		Remedy:  restartK3sRemedy,
	})
	K3sClusterMismatch = define(Definition{
		Code: "K3sClusterMismatch", Severity: Error,
		Message: "K3s runs a cluster with the CA {actual}, but the site's cluster has the CA {expected}.",
		Remedy:  "Restore a snapshot of the site's cluster. Run `muster cluster snapshot list` to list them.",
	})
	APIServerNotReady = define(Definition{
		Code: "APIServerNotReady", Severity: Pending, Causes: etcdOutage,
		Message: "This node's API server is not ready: {error}.",
	})
	APIServerUnreachable = define(Definition{
		Code: "APIServerUnreachable", Severity: Pending, Causes: etcdOutage,
		Message: "No API server responds to this node: {error}.",
	})
	APIServerCertificateExpired = define(Definition{
		Code: "APIServerCertificateExpired", Severity: Error,
		Message: "This node's clock is past {time}, when the API server's certificate expires.",
		Remedy:  setClockRemedy + " Otherwise the server needs a new certificate.",
	})
	APIServerCertificateNotYetValid = define(Definition{
		Code: "APIServerCertificateNotYetValid", Severity: Error,
		Message: "This node's clock is before {time}, when the API server's certificate becomes valid.",
		Remedy:  setClockRemedy,
	})
	KubeNodeNotRegistered = define(Definition{
		Code: "KubeNodeNotRegistered", Severity: Pending, Causes: etcdOutage,
		Message: "Node {name} has not registered with Kubernetes yet.",
	})
	KubeNodeNotReported = define(Definition{
		Code: "KubeNodeNotReported", Severity: Pending, Causes: etcdOutage,
		Message: "Node {name} has not reported its status since the machine booted.",
	})
	KubeNodeNotReady = define(Definition{
		Code: "KubeNodeNotReady", Severity: Pending,
		Message: "Node {name} is not Ready: {reason}.",
	})
	KubeletUnresponsive = define(Definition{
		Code: "KubeletUnresponsive", Severity: Error,
		Message: "The kubelet does not renew its lease, although Kubernetes accepts writes.",
		Remedy:  restartK3sRemedy,
	})
	KubernetesWriteFailed = define(Definition{
		Code: "KubernetesWriteFailed", Severity: Error, Causes: etcdOutage,
		Message: "Kubernetes accepts no writes: {error}.",
	})
	AdmissionWebhookFailed = define(Definition{
		Code: "AdmissionWebhookFailed", Severity: Error,
		Message: "Kubernetes rejects writes because an admission webhook is unavailable: {error}.",
		Remedy:  webhookRemedy,
	})
	DatastoreCorrupt = define(Definition{
		Code: "DatastoreCorrupt", Severity: Error,
		Message: "K3s cannot start: {error}. Its last error: {exit_error}.",
	})
)

const (
	k3sExitRemedy = "If the error names a setting, correct it in {args_key} or in the file that sets it. " +
		"Run `journalctl -u {unit}` for the full log."
	webhookRemedy = "Start the webhook's server, or delete the webhook. " +
		"Run `kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations` to list them."
	restartK3sRemedy = "Run `systemctl restart {unit}`. Pods keep running."
	setClockRemedy   = "If `date` is wrong on this node, configure a time server or set the clock with `date -s`."
)

// Problems of a node that is Ready.
var (
	ClockAheadOfMaster = define(Definition{
		Code: "ClockAheadOfMaster", Severity: Warning,
		Message: "This node's clock is {skew} ahead of a master's clock.",
		Remedy:  "Configure a time server for both.",
	})
	ClockBehindMaster = define(Definition{
		Code: "ClockBehindMaster", Severity: Warning,
		Message: "This node's clock is {skew} behind a master's clock.",
		Remedy:  "Configure a time server for both.",
	})
	KubeNodePressure = define(Definition{
		Code: "KubeNodePressure", Severity: Error,
		Message: "Node {name} evicts pods and starts no new ones: {reason}.",
	})
	KubeNodeCordoned = define(Definition{
		Code: "KubeNodeCordoned", Severity: Warning,
		Message: "Node {name} gets no new pods because it was cordoned.",
		Remedy:  "Run `kubectl uncordon {name}`.",
	})
	KubeNodeUninitialized = define(Definition{
		Code: "KubeNodeUninitialized", Severity: Error,
		Message: "Node {name} gets no pods because no cloud controller has initialised it.",
		Remedy: "Install your cloud's controller, or remove disable-cloud-controller from k3s.args " +
			"and run `kubectl taint node {name} {taint}-`.",
	})
	KubeNodeTainted = define(Definition{
		Code: "KubeNodeTainted", Severity: Warning,
		Message: "Node {name} gets no new pods because it has the taint {taint}.",
		Remedy:  "Run `kubectl describe node {name}` to see why.",
	})
	IPForwardingDisabled = define(Definition{
		Code: "IPForwardingDisabled", Severity: Error,
		Message: "Pods on this node have no connectivity because IP forwarding is disabled.",
		Remedy:  "Run `sysctl -w net.ipv4.ip_forward=1`, and remove the setting that disabled it from /etc/sysctl.d.",
	})
	ConntrackTableFull = define(Definition{
		Code: "ConntrackTableFull", Severity: Error,
		Message: "This node drops new connections because its conntrack table is limited to {limit} entries.",
		Remedy: "Run `sysctl -w net.netfilter.nf_conntrack_max={recommended}`, which lasts until K3s restarts. " +
			"To keep the limit, add `--kube-proxy-arg=conntrack-min={recommended}` to {args_key}.",
	})
	InotifyLimitReached = define(Definition{
		Code: "InotifyLimitReached", Severity: Error,
		Message: "Pods may fail to start on this node because it has reached an inotify limit.",
		Remedy:  "Run `sysctl -w {sysctl}={recommended}`, and add the setting to /etc/sysctl.d.",
	})
	ClusterDNSUnreachable = define(Definition{
		Code: "ClusterDNSUnreachable", Severity: Error,
		Message: "Pods on this node cannot resolve names because {server} does not respond. " +
			"Its endpoints cannot be listed: {error}.",
	})
	ClusterDNSNotReady = define(Definition{
		Code: "ClusterDNSNotReady", Severity: Error,
		Message: "Pods cannot resolve names because no pod of the Service {service} is ready.",
		Remedy:  "Run `kubectl get pods -A -o wide` to see why.",
	})
	ClusterDNSUnresponsive = define(Definition{
		Code: "ClusterDNSUnresponsive", Severity: Error,
		Message: "Pods on this node cannot resolve names because {server} does not respond, although its pod runs here. " +
			"Either a firewall on this node drops its packets, or the pod hangs.",
	})
	PodNetworkUnreachable = define(Definition{
		Code: "PodNetworkUnreachable", Severity: Error,
		Message: "Pods on this node cannot reach pods on {name}.",
		Remedy: "Run `systemctl restart {unit}` to restore flannel's routes. " +
			"If that does not help, allow flannel's packets (UDP port 8472) in the firewall.",
	})
	KubeProxyRulesMissing = define(Definition{
		Code: "KubeProxyRulesMissing", Severity: Error,
		Message: "Pods on this node reach other pods but no Services. " +
			"The firewall rules of kube-proxy are missing, for example after `iptables -F`.",
		Remedy: "Run `systemctl restart {unit}` to restore them.",
	})
	PodSandboxFailed = define(Definition{
		Code: "PodSandboxFailed", Severity: Error,
		Message: "Pods do not start on {name}: {error}.",
	})
	PodAddressesExhausted = define(Definition{
		Code: "PodAddressesExhausted", Severity: Error,
		Message: "Pods do not start on {name} because deleted pods still hold its pod IP addresses: {error}.",
		Remedy:  "Run `muster reboot` on {name} to release them.",
	})
	PodAdmissionFailed = define(Definition{
		Code: "PodAdmissionFailed", Severity: Error,
		Message: "No pod can be created in namespace {namespace} because an admission webhook is unavailable: {error}.",
		Remedy:  webhookRemedy,
	})
)

// Changes that K3s picks up only when it starts. The messages also serve as the reason of the restart's event.
var (
	K3sVersionChanged = define(Definition{
		Code: "K3sVersionChanged", Severity: Pending,
		Message: "Switching to K3s {version} requires a restart of K3s.",
	})
	K3sConfigChanged = define(Definition{
		Code: "K3sConfigChanged", Severity: Pending,
		Message: "The changed K3s configuration requires a restart of K3s.",
	})
	K3sAddressChanged = define(Definition{
		Code: "K3sAddressChanged", Severity: Pending,
		Message: "This node's new address requires a restart of K3s.",
	})
	K3sAgentTokenChanged = define(Definition{
		Code: "K3sAgentTokenChanged", Severity: Pending,
		Message: "The new agent token requires a restart of K3s.",
	})
	K3sCertificatesExpiring = define(Definition{
		Code: "K3sCertificatesExpiring", Severity: Pending,
		Message: "Renewing the expiring certificates requires a restart of K3s.",
	})
	K3sMigrationPending = define(Definition{
		Code: "K3sMigrationPending", Severity: Pending,
		Message: "Migrating from SQLite to etcd, so that other masters can join, requires a restart of K3s.",
	})
	KubeNodeDeleted = define(Definition{
		Code: "KubeNodeDeleted", Severity: Pending,
		Message: "Registering this node's deleted Node object again requires a restart of K3s.",
	})
)
