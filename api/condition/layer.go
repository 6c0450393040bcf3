package condition

import "slices"

// A layer is a part of the site on which the layers above it depend. Its faults explain its own symptoms, and those of
// every layer above. A code that is nowhere a symptom is always a root cause, and so keeps its remedy.
type layer struct {
	faults []Code
	// onNode are the symptoms on the node that has the fault, and inSite those on any node.
	onNode, inSite []Code
	// echoes only repeat a fault of this very layer, so they are not shown beside it.
	echoes []Code
	// isLeaf marks a layer on which no other depends.
	isLeaf bool
}

// layers starts at the bottom. docs/explanation/health.md describes the order.
var layers = []layer{
	{
		faults: []Code{LinkDown, LANNotFound, DHCPFallbackFailed, NodeRevoked, TokenReplaced, RevokedByPeer},
		echoes: []Code{NoPeers, LedgerUnreachable, RevokedByPeer},
	},
	{
		faults: []Code{DiskFull, DiskUnresponsive, DiskFailed, FilesystemFailed, FilesystemFailedAgain},
		onNode: []Code{NodeSilent, DiskFilling, DiskTooSlow, KubeNodePressure},
		echoes: []Code{ControllerLacksSpace, StateWriteFailed},
	},
	{faults: []Code{DiskFilling}, onNode: []Code{KubeNodePressure}, isLeaf: true},
	{faults: []Code{NodeReinstalled}, onNode: []Code{NodeUnreachable}, isLeaf: true},
	{
		faults: []Code{NodeUnreachable, NodeShutDown, NodeNotSeen, FounderUnreachable, NodeSilent},
		onNode: []Code{WorkloadsFailedOver, ReplacementScheduled, ControllerFailed},
		inSite: []Code{FailoverSuspended, LedgerUnreachable, MasterSlotsOpen},
	},
	{faults: []Code{QuorumLostInOverlap}, echoes: append([]Code{EtcdBehindOfflineMaster}, lostQuorum...)},
	{faults: []Code{QuorumLost, QuorumLostWithWitness}, echoes: lostQuorum},
	{
		faults: []Code{LedgerUnreachable, LedgerVoteMissing},
		inSite: []Code{LedgerNotConfirmed, ControllerLacksQuorum, CoordinatorElection, CheckTimedOut, VIPWithoutMajority},
		echoes: append([]Code{VIPWithoutMajority}, ledgerWaits...),
	},
	{
		faults: []Code{DatastoreCorruptRejoining, DatastoreCorruptRestorable, DatastoreCorruptNoSnapshot, K3sClusterMismatch},
		onNode: stoppedK3s,
		echoes: []Code{DatastoreCorrupt, ClusterCAMismatch},
	},
	{faults: []Code{DataDiskMissing, DataDiskFailed, DataDiskAmbiguous, DataDiskNotEmpty}, onNode: stoppedK3s},
	{faults: []Code{EtcdPairBroken, OnlyMasterLost, DatastoreCorrupt}},
	{faults: stoppedK3s, inSite: []Code{EtcdQuorumLost}, echoes: []Code{ReadinessPending}},
	{
		faults: []Code{EtcdFull, EtcdQuorumLost},
		onNode: []Code{KubeletUnresponsive, ReadinessPending},
		inSite: silentAPIServer,
		echoes: append([]Code{EtcdQuorumLost, ReadinessPending}, silentAPIServer...),
	},
	{
		faults: append([]Code{KubeletUnresponsive, K3sCertificateRejected}, silentAPIServer...),
		onNode: []Code{PodSandboxFailed, KubeProxyRulesMissing},
		inSite: []Code{CheckNotRun, ControlPlaneDegraded, ClusterDNSUnreachable},
	},
	{faults: []Code{CNIMissing}, onNode: []Code{ReadinessPending}, inSite: []Code{CheckNotRun}, isLeaf: true},
	{
		faults: []Code{IPForwardingDisabled, PodTrafficDropped, ConntrackTableFull},
		inSite: []Code{PodNetworkUnreachable, ClusterDNSUnresponsive},
	},
	{
		faults: []Code{
			PodNetworkUnreachable, KubeProxyRulesMissing, KubeNodePressure, PodSandboxFailed, PodAddressesExhausted,
			PodAdmissionFailed, AdmissionWebhookFailed,
		},
		inSite: []Code{AddonUnhealthy},
	},
	{faults: []Code{AddonUnhealthy}, inSite: []Code{ClusterDNSNotReady}},
	{
		faults: []Code{ClusterDNSNotReady, ClusterDNSUnresponsive, ClusterDNSUnreachable, VolumeNotWritable},
		inSite: []Code{ApplicationUnhealthy, CustomCheckFailed},
	},
	{faults: []Code{ApplicationUnhealthy, ApplicationNotInstalled}, inSite: []Code{ServiceWithoutPods}},
	{faults: []Code{ServiceWithoutPods, PathMTUTooLow}, inSite: []Code{ServiceUnreachable}},
	{faults: []Code{ServiceUnreachable}, inSite: []Code{PodsFailRequests}},
	{faults: []Code{PodsFailRequests, VIPInUse, VIPShared}, inSite: []Code{ServiceFailing, ClientsDropped}},
	{faults: []Code{ClientsDropped}, inSite: []Code{ServiceNotForwarded, VIPNotAnswering}},
	{faults: []Code{MasterSlotsRequireNodes}, inSite: []Code{MasterSlotsOpen, ControlPlaneDegraded, MasterSlotUnfilled}, isLeaf: true},
	{faults: []Code{MasterSlotsOpen}, inSite: []Code{ControlPlaneDegraded, MasterSlotUnfilled}, isLeaf: true},
	{faults: []Code{ImageOnTrial, ConfigOnTrial, ApplicationOnTrial, ApplicationSoaking}, inSite: []Code{CheckNotRun}, isLeaf: true},
}

var (
	ledgerWaits = []Code{
		LedgerNotConfirmed, ControllerLacksQuorum, K3sTokenPending, RestartQueued, RestartAwaitsQuorum, WaitingForGateCheck,
		DecisionPending, EpochPending,
	}
	lostQuorum      = append([]Code{LedgerUnreachable, EtcdQuorumLost, APIServerUnreachable, ControlPlaneDegraded}, ledgerWaits...)
	stoppedK3s      = []Code{K3sCrashLooping, K3sStartFailed, K3sUnresponsive, K3sExited, K3sNotRunning, K3sStarting}
	silentAPIServer = []Code{
		K3sStatusUnknown, APIServerNotReady, APIServerUnreachable, KubeNodeNotRegistered, KubeNodeNotReported, KubernetesWriteFailed,
	}
)

// layer returns the height of the layer that a fault is in, or len(layers) if the code explains no other.
func (code Code) layer() int {
	for i, l := range layers {
		if slices.Contains(l.faults, code) {
			return i
		}
	}
	return len(layers)
}

// ByLayer compares conditions so that a cause comes before its symptoms.
func ByLayer(a, b Condition) int { return a.Code.layer() - b.Code.layer() }

// Explains reports whether effect is a symptom of the condition. The relation has no cycles.
func (c Condition) Explains(effect Condition) bool {
	own := c.Code.layer()
	if own == len(layers) {
		return false
	}
	has := func(l layer) bool {
		return slices.Contains(l.inSite, effect.Code) || (c.Node == effect.Node && slices.Contains(l.onNode, effect.Code))
	}
	if layers[own].isLeaf {
		return has(layers[own])
	}
	return slices.ContainsFunc(layers[own:], func(l layer) bool { return !l.isLeaf && has(l) })
}

// IsHiddenBy reports whether the condition adds nothing to cause, or would mislead beside it. Only an error hides another
// condition, so a node never looks healthier for it.
func (c Condition) IsHiddenBy(cause Condition) bool {
	if definitions[c.Code].NeedsLink && cause.Code == LinkDown {
		return true
	}
	applies := cause.Node == c.Node || cause.Code.IsSiteWide()
	if !applies || cause.Code == c.Code || cause.Code.Severity() != Error {
		return false
	}
	own := cause.Code.layer()
	return own < len(layers) && slices.Contains(layers[own].echoes, c.Code)
}
