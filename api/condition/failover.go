package condition

// Conditions of the workloads on a lost node.
var (
	WorkloadsFailedOver = define(Definition{
		Code: "WorkloadsFailedOver", Type: TypeWorkloadFailover, Severity: Warning,
		Message: "The node is offline and its kubelet is silent, so its pods get no traffic and the stateless ones " +
			"were evicted.",
		Remedy: "Check its power and its network.",
	})
	FailoverSuspended = define(Definition{
		Code: "FailoverSuspended", Type: TypeWorkloadFailover, Severity: Warning, SiteWide: true,
		Message: "{count} nodes became unreachable at about the same time, and {remaining} remain. The network may " +
			"be at fault, so their pods are left to Kubernetes's own timeouts.",
		Remedy: "Check the network and the power. `muster nodes` shows which nodes are offline.",
		Causes: []Code{LinkDown},
	})
	StatefulPodsStranded = define(Definition{
		Code: "StatefulPodsStranded", Type: TypeWorkloadFailover, Severity: Warning,
		Message: "Stateful pods stay on the unreachable node, because they may still be running there: {pods} " +
			"({count} in total).",
		Remedy: "Bring the node back. A pod with a local volume, which is K3s's default, can run nowhere else. " +
			"To move pods with replicated or network volumes, power the node off and run " +
			"`muster node out-of-service {name}` on a master.",
		Causes: []Code{LinkDown},
	})
	NodeOutOfService = define(Definition{
		Code: "NodeOutOfService", Type: TypeWorkloadFailover, Severity: Warning,
		Message: "Node {name} is out of service. It gets pods again once it is Ready and its stateful pods are gone.",
		Remedy:  "Power it on. If it will not return, run `muster node remove {name}` on a master.",
	})
	VolumesUnavailable = define(Definition{
		Code: "VolumesUnavailable", Type: TypeWorkloadFailover, Severity: Warning,
		Message: "The node is offline, and no other node can use its local volumes: {claims} ({count} in total).",
		Remedy: "Bring the node back. If it is permanently lost, run `muster node remove {@node}` on a master, which " +
			"gives up their data.",
		Causes: []Code{LinkDown},
	})
	VolumesUnknown = define(Definition{
		Code: "VolumesUnknown", Type: TypeWorkloadFailover, Severity: Warning,
		Message: "The node is offline and has local volumes, but Kubernetes cannot be asked which: {error}.",
		Remedy:  "Bring the node back, or run `muster why` on a master whose API server is ready.",
		Causes:  []Code{LinkDown},
	})
	VolumesLost = define(Definition{
		Code: "VolumesLost", Type: TypeWorkloadFailover, Severity: Warning,
		Message: "The node has left the site with its local volumes, so their pods cannot run: {claims} " +
			"({count} in total).",
		Remedy: "To delete their claims and pods, run `muster node remove {id}` on a master.",
	})
	VolumesDeleting = define(Definition{
		Code: "VolumesDeleting", Type: TypeWorkloadFailover, Severity: Pending,
		Message: "The claims and pods of the removed node's local volumes are being deleted.",
		Remedy:  "If this lasts, look for a terminating claim with `kubectl get pvc -A`, and check its finalizers.",
	})
)
