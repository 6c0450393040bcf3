package condition

// Conditions of the coordinator's work.
var (
	LeadershipTransferFailed = define(Definition{
		Code: "LeadershipTransferFailed", Type: TypeLedgerUnavailable, Severity: Warning,
		Message: "The coordinator cannot transfer leadership to another master: {error}.",
	})
	CleanupAwaitsAPIServer = define(Definition{
		Code: "CleanupAwaitsAPIServer", Type: TypeRoleChanging, Severity: Pending,
		Message: "The coordinator's API server must respond before former members and roles can be removed " +
			"from the cluster.",
	})
	AdmissionPolicyRejected = define(Definition{
		Code: "AdmissionPolicyRejected", Type: TypeAgentDegraded, Severity: Warning,
		Message: "Kubernetes rejects the admission policy {policy}, which limits a compromised worker or a tenant: {error}.",
		Remedy:  Advise("If K3s is older than v1.36, upgrade it."),
	})
	AdmissionPoliciesOff = define(Definition{
		Code: "AdmissionPoliciesOff", Type: TypeConfigDrift, Severity: Warning,
		Message: "The node has turned off the site's admission policies, so a compromised worker can take over the cluster.",
		Remedy:  Advise("Delete {file} on it."),
	})
	KubeNodeNotMember = define(Definition{
		Code: "KubeNodeNotMember", Type: TypeConfigDrift, Severity: Warning,
		Message: "Kubernetes has a Node {name} that is not a member of the site. A compromised or revoked node may " +
			"have registered it.",
		Remedy: Advise("Run %s, replace the Secrets of its pods, and set `p2p.private_api: true`.",
			Anywhere.Run("kubectl delete node {name}")),
	})
	FeatureLevelBlocked = define(Definition{
		Code: "FeatureLevelBlocked", Type: TypeNodeUnreachable, Severity: Warning,
		Message: "New features of this version of Muster are disabled until the node, which is offline, is upgraded.",
		Remedy:  Advise("Bring the node back. If it is permanently lost, run %s.", removeNode),
	})
)
