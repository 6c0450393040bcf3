package condition

// Conditions of the workloads on a lost node.
var (
	WorkloadsFailedOver = define(Definition{
		Code: "WorkloadsFailedOver", Type: TypeWorkloadFailover, Severity: Warning,
		Message: "The node is offline and its kubelet is silent, so its pods get no traffic and the stateless ones " +
			"were evicted.",
		Remedy: Advise("Check its power and its network."),
	})
	FailoverSuspended = define(Definition{
		Code: "FailoverSuspended", Type: TypeWorkloadFailover, Severity: Warning, SiteWide: true, NeedsLink: true,
		Message: "{count} nodes became unreachable at about the same time, and {remaining} remain. The network may " +
			"be at fault, so their pods are left to Kubernetes's own timeouts.",
		Remedy: Advise("Check the network and the power. %s shows which nodes are offline.", OnSite.Run("muster nodes")),
	})
	StatefulPodsStranded = define(Definition{
		Code: "StatefulPodsStranded", Type: TypeWorkloadFailover, Severity: Warning, NeedsLink: true,
		Message: "Stateful pods stay on the unreachable node, because they may still be running there: {pods} " +
			"({count} in total).",
		Remedy: Advise("Bring the node back. A pod with a local volume, which is K3s's default, can run nowhere else. To "+
			"move pods with replicated or network volumes, power the node off and run %s.",
			OnMaster.Run("muster node out-of-service {name}")),
	})
	NodeOutOfService = define(Definition{
		Code: "NodeOutOfService", Type: TypeWorkloadFailover, Severity: Warning,
		Message: "Node {name} is out of service. It gets pods again once it is Ready and its stateful pods are gone.",
		Remedy:  Advise("Power it on. If it will not return, run %s.", OnMaster.Run("muster node remove {name}")),
	})
	VolumesUnavailable = define(Definition{
		Code: "VolumesUnavailable", Type: TypeWorkloadFailover, Severity: Warning, NeedsLink: true,
		Message: "The node is offline, and no other node can use its local volumes: {claims} ({count} in total).",
		Remedy: Advise("Bring the node back. If it is permanently lost, run %s, which gives up their data.",
			OnMaster.Run("muster node remove {@node}")),
	})
	VolumesUnknown = define(Definition{
		Code: "VolumesUnknown", Type: TypeWorkloadFailover, Severity: Warning, NeedsLink: true,
		Message: "The node is offline and has local volumes, but Kubernetes cannot be asked which: {error}.",
		Remedy: Advise("Bring the node back, or run %s on a master whose API server is ready.",
			OnNode.Run("muster why").at(chosenNode)),
	})
	VolumesLost = define(Definition{
		Code: "VolumesLost", Type: TypeWorkloadFailover, Severity: Warning,
		Message: "The node has left the site with its local volumes, so their pods cannot run: {claims} " +
			"({count} in total).",
		Remedy: Advise("To delete their claims and pods, run %s.", OnMaster.Run("muster node remove {id}")),
	})
	VolumesDeleting = define(Definition{
		Code: "VolumesDeleting", Type: TypeWorkloadFailover, Severity: Pending,
		Message: "The claims and pods of the removed node's local volumes are being deleted.",
		Remedy: Advise("If this lasts, look for a terminating claim with %s, and check its finalizers.",
			Anywhere.Run("kubectl get pvc -A")),
	})
)
