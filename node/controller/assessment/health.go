package assessment

import (
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/health"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

// Observation is what a node knows about itself and its peers. It is used to decide whether a failure is caused by this
// node or by others.
type Observation struct {
	// StateError is why the node's own state cannot be read.
	StateError condition.Condition
	// Loading is set until the node knows whether it is in a site.
	Loading bool
	// Member is set if the node belongs to a site that has finished bootstrapping. Kubernetes is set if that site runs
	// Kubernetes.
	Member, Kubernetes bool
	// Role is the node's assigned role, if it has one yet.
	Role roles.Role
	// Strategy is the site's, and sets the duration of the health check. It is zero outside a site.
	Strategy rollout.Strategy
	// Connected is set while the mesh interface has the node's address.
	Connected bool
	// NoNIC is set while a node of a multi-node site has no network interface, which suggests that the image lacks the
	// driver.
	NoNIC bool
	// Isolated is set if the node is cut off from its site after a reboot into this image, although another node granted
	// it the restart lease just before.
	Isolated bool
	// DNSFailure is set if names resolved on this machine before, and still do on others.
	DNSFailure condition.Condition
	// RouterError is why the default router does not answer, if one did before the change on trial. IsRouterOutage is set
	// if unchanged nodes on the LAN have lost theirs.
	RouterError    error
	IsRouterOutage bool
	// DataDisk is set while the node waits for its data disk.
	DataDisk condition.Condition
	// BlockedReason is what K3s waits for before it can start.
	BlockedReason condition.Condition
	// NoBackupSpace is set if K3s is waiting for disk space for a datastore backup, which the previous image does not
	// need.
	NoBackupSpace bool
	// AwaitingUpgrade is set while K3s is held back until the node has the masters' image.
	AwaitingUpgrade bool
	// StartError is why K3s cannot be started.
	StartError error

	// Running is set while the K3s process is alive, Kubelet while the kubelet responds, and Serving while the node's
	// API server does. NodeReady is the Ready condition of the Node object.
	Running, Kubelet, Serving, NodeReady bool
	// AwaitsFirstCNI is as in [site.KubernetesFacts].
	AwaitsFirstCNI bool
	// NodeOutdated is set while K3s waits for a restart, or the Node lacks the configured labels and taints. It can fail
	// a configuration, but not an image.
	NodeOutdated condition.Condition
	// Waiting is what the K3s driver reports.
	Waiting condition.Condition

	// DiskBlockage is set while the disk hangs or is full, and HasDiskPressure while the kubelet evicts pods.
	DiskBlockage    condition.Condition
	HasDiskPressure bool

	// EtcdFull is set while etcd is full and rejects writes, which can keep K3s from starting.
	EtcdFull bool
	// Masters is the number of masters, including this node. ExternalDB is set if they use an external datastore.
	Masters    int
	ExternalDB bool
	// AllMastersOnTrial is set while a quorum of masters is reachable, none serves, and each has an image on trial, as
	// after a power cut during an upgrade.
	AllMastersOnTrial bool
	// OthersServing is the number of other masters that are reachable and serve the API.
	OthersServing int
	// APIReachable is set while the API server of another master accepts connections from this node.
	APIReachable bool
	// OthersReady is the number of other workers that are reachable and Ready, and so reach the API.
	OthersReady int

	// FailedCheck is the failure of an additional check, which applies only to an otherwise healthy node.
	FailedCheck condition.Condition
	// PendingCheck is like FailedCheck, if the cause may be elsewhere.
	PendingCheck condition.Condition
	// Failures are those of the node's health checks. They count only during a trial; see [HealthCheck.Apply].
	Failures []health.Failure
}

// Health is the state of a node at one moment.
type Health int

const (
	Healthy      Health = iota // in its role
	Unhealthy                  // because of a fault of its own
	Inconclusive               // others are at fault, or the cause is unknown
)

// Health returns the node's health and the reason for it.
func (o Observation) Health() (Health, condition.Condition) {
	health, reason := o.nodeHealth()
	if health == Healthy && o.RouterError != nil && o.IsRouterOutage { // the other checks may need the uplink
		return Inconclusive, condition.RouterOutage.New("error", o.RouterError)
	}
	if health == Healthy && !o.FailedCheck.IsZero() {
		return Unhealthy, o.FailedCheck
	}
	if health == Healthy && !o.PendingCheck.IsZero() {
		return Inconclusive, o.PendingCheck
	}
	return health, reason
}

// nodeHealth is Health without the additional checks.
func (o Observation) nodeHealth() (Health, condition.Condition) {
	switch {
	case !o.StateError.IsZero():
		return Unhealthy, o.StateError
	case o.Loading:
		return Inconclusive, condition.TypeNodeStarting.Pending("The agent is still loading its site membership.")
	case o.NoNIC:
		return Unhealthy, condition.TypeNetworkDegraded.Pending("No network interface works with this image.")
	case o.Isolated && o.StartError == nil:
		return Inconclusive, condition.TypeNetworkDegraded.Pending("No other node is reachable with this image.")
	case o.RouterError != nil && !o.IsRouterOutage:
		return Unhealthy, condition.RouterLost.New("error", o.RouterError)
	case !o.DNSFailure.IsZero():
		return Unhealthy, o.DNSFailure
	case o.DataDisk.Code == condition.DataDiskMissing, o.DataDisk.Code == condition.DataDiskFailed:
		return Unhealthy, o.DataDisk // the image may lack a driver, or have an e2fsck that is too old
	case !o.DataDisk.IsZero():
		return Inconclusive, o.DataDisk
	case !o.needsK3s():
		return Healthy, condition.TypeHealthCheckPending.Pending("The agent is running and can read its state.")
	case !o.Connected:
		return Inconclusive, condition.TypeNodeStarting.Pending("The node's mesh address is not configured yet.")
	case o.AwaitingUpgrade: // an image on trial could not be replaced
		return Healthy, condition.TypeRolloutProgressing.Pending(
			"The node is healthy. It will upgrade to the masters' image before it starts K3s.")
	case !o.BlockedReason.IsZero():
		return Inconclusive, o.BlockedReason
	case o.StartError != nil:
		return Unhealthy, condition.ComponentStartFailed.New("error", o.StartError)
	case !o.Running:
		return o.attributeFailure("K3s")
	case !o.Kubelet:
		return o.attributeFailure("kubelet")
	case o.isReady():
		return Healthy, condition.NodeHealthy.New()
	case o.AwaitsFirstCNI:
		return Healthy, o.Waiting
	case !o.Waiting.IsZero():
		return Inconclusive, o.Waiting
	}
	return Inconclusive, condition.ComponentNotReady.New()
}

// isExplainedByDisk reports whether the disk can explain a failure. It cannot explain one of the network, after which
// nobody could reach the node to free the disk.
func (o Observation) isExplainedByDisk() bool {
	hasLostUplink := o.RouterError != nil || !o.DNSFailure.IsZero()
	hasLostNetwork := o.NoNIC || o.Isolated || hasLostUplink
	return !o.DiskBlockage.IsZero() && !hasLostNetwork
}

func (o Observation) needsK3s() bool { return o.Member && o.Kubernetes && o.Role != roles.None }

func (o Observation) isReady() bool { return o.NodeReady && (o.Serving || !o.Role.IsMaster()) }

// isSiteDown reports whether the node depends on others, and none of them is known to work.
func (o Observation) isSiteDown() bool {
	return o.dependsOnOthers() && o.OthersServing == 0 && o.OthersReady == 0
}

func (o Observation) dependsOnOthers() bool { return o.Role == roles.Worker || o.Masters > 1 }

// attributeFailure decides whether other nodes can be the reason that a component is not running. K3s starts no kubelet
// before it reaches an API server, and may exit if it finds none, or no etcd quorum.
func (o Observation) attributeFailure(component string) (Health, condition.Condition) {
	if o.EtcdFull {
		return Inconclusive, condition.TypeDatastoreUnavailable.Pending(
			"The node's {component} is not running. Etcd is full and rejects writes.", "component", component)
	}
	if o.Role.IsMaster() {
		switch {
		case o.OthersServing > 0:
			return Unhealthy, condition.ComponentFailed.New("component", component)
		case o.ExternalDB:
			return Inconclusive, condition.TypeDatastoreUnavailable.Pending(
				"The node's {component} is not running. No other master is serving, so the datastore may be down.",
				"component", component)
		case o.AllMastersOnTrial:
			return Unhealthy, condition.TypeKubernetesNotReady.Pending("The node's {component} is not running. All reachable "+
				"masters have a new image and none is serving, so the image is the likely cause.", "component", component)
		case o.Masters > 1:
			return Inconclusive, condition.TypeDatastoreUnavailable.Pending(
				"The node's {component} is not running. No other master is serving, so etcd may lack quorum.",
				"component", component)
		}
		return Unhealthy, condition.ComponentFailedOnOnlyMaster.New("component", component)
	}
	switch {
	case o.APIReachable:
		return Unhealthy, condition.ComponentFailed.New("component", component)
	case o.OthersReady > 0 && o.OthersServing > 0: // a stolen worker can claim to be Ready
		return Unhealthy, condition.TypeKubernetesNotReady.Pending(
			"The node's {component} is not running. It cannot reach an API server, although other workers can.",
			"component", component)
	}
	return Inconclusive, condition.TypeKubernetesNotReady.Pending(
		"The node's {component} is not running. No worker can reach an API server.", "component", component)
}
