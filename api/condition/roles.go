package condition

// Conditions of the site's policy, and of the assignment of addresses and names.
var (
	PolicyInvalid = define(Definition{
		Code: "PolicyInvalid", Type: TypeConfigInvalid, Severity: Error,
		Message: "The site policy is invalid: {error}.",
	})
	FactsPending = define(Definition{
		Code: "FactsPending", Type: TypeNodeStarting, Severity: Pending,
		Message: "The node has not published its status yet.",
	})
	MeshRangeOverlap = define(Definition{
		Code: "MeshRangeOverlap", Type: TypeAddressConflict, Severity: Warning,
		Message: "The node's network {network} overlaps the mesh range {range}. That is harmless as long as no host " +
			"there has the mesh address of a node.",
		Remedy: Advise("Keep the mesh addresses that %s lists, and the next ones, unused on that network.",
			OnSite.Run("muster nodes -o wide")),
	})
	MeshAddressConflict = define(Definition{
		Code: "MeshAddressConflict", Type: TypeAddressConflict, Severity: Error, NodeLocal: true,
		Message: "The node has or must reach the address {address} outside the mesh, but that is also the mesh " +
			"address of {@owner}: the network overlaps the mesh range {range}.",
		Remedy: Advise("Give that host another address. Or remove {@owner} from the site and reset it, so that it joins " +
			"with a new mesh address."),
	})
	AddressBlockedByOverlap = define(Definition{
		Code: "AddressBlockedByOverlap", Type: TypeAddressConflict, Severity: Error, NodeLocal: true,
		Message: "The node gets no address, because its network overlaps the mesh range {range}: it has or must " +
			"reach {address}, which the mesh needs too.",
		Remedy: Advise("Give that host another address, or move the node to another network."),
	})
	AddressUnavailable = define(Definition{
		Code: "AddressUnavailable", Type: TypeAddressConflict, Severity: Error, NodeLocal: true,
		Message: "The node gets no address: {error}.",
	})
	DecisionPending = define(Definition{
		Code: "DecisionPending", Type: TypeNodeStarting, Severity: Pending,
		Message: "The coordinator has not yet committed a decision about the node: {decisions}.",
	})
)

// Conditions of the assignment of roles.
var (
	StaticRoleRequired = define(Definition{
		Code: "StaticRoleRequired", Type: TypeConfigInvalid, Severity: Error, NodeLocal: true,
		Message: "The node gets no role, because p2p.auto.enable is false and it has no static role.",
		Remedy:  Advise("Give it a role in the table of nodes."),
	})
	MasterSlotUnfilled = define(Definition{
		Code: "MasterSlotUnfilled", Type: TypeControlPlaneDegraded, Severity: Warning,
		Message: "The site needs another master, but a candidate is not eligible for promotion.",
	})
	PromotionRequiresSettings = define(Definition{
		Code: "PromotionRequiresSettings", Type: TypeControlPlaneDegraded, Severity: Warning,
		Message: "Promotion of {@nodes} requires the same K3s server settings and the same datastore as on the " +
			"masters.",
		Remedy: Advise("See docs/guides/operations.md."),
	})
	PromotionRequiresUpgrade = define(Definition{
		Code: "PromotionRequiresUpgrade", Type: TypeControlPlaneDegraded, Severity: Warning,
		Message: "Promotion of {@nodes} requires the version of Muster and K3s that the masters run.",
		Remedy:  Advise("Run %s with the OS image of the other nodes, or upgrade the package.", startRollout),
	})
	PromotionDisabled = define(Definition{
		Code: "PromotionDisabled", Type: TypeControlPlaneDegraded, Severity: Warning,
		Message: "{@worker} could be promoted to fill a master vacancy, but p2p.dynamic_roles is false.",
		Remedy:  Advise("Set p2p.dynamic_roles to true."),
	})
)

// Conditions of the initialisation of the cluster, and of its control plane.
var (
	InitMasterUnavailable = define(Definition{
		Code: "InitMasterUnavailable", Type: TypeSiteForming, Severity: Error,
		Message: "No master can initialise the cluster now. The masters are {@masters}.",
	})
	InitMasterLost = define(Definition{
		Code: "InitMasterLost", Type: TypeSiteForming, Severity: Error,
		Message: "The master that initialises the cluster is lost, and no other master is online to take over.",
	})
	ControlPlaneDegraded = define(Definition{
		Code: "ControlPlaneDegraded", Type: TypeControlPlaneDegraded, Severity: Warning, NeedsLink: true,
		Message: "The control plane is degraded: {ready} of {total} masters are Ready.",
	})
	MasterSlotsOpen = define(Definition{
		Code: "MasterSlotsOpen", Type: TypeControlPlaneDegraded, Severity: Warning,
		Message: "{open} of {total} master roles are unassigned.",
		Remedy:  Advise("Add a node, unless the site has a worker that can be promoted."),
	})
	MasterSlotsRequireNodes = define(Definition{
		Code: "MasterSlotsRequireNodes", Type: TypeControlPlaneDegraded, Severity: Warning, SiteWide: true,
		Message: "{open} of {total} master roles are unassigned, and too few workers can be promoted.",
		Remedy:  Advise("Add nodes to the site: {missing} more."),
	})
	ReadinessPending = define(Definition{
		Code: "ReadinessPending", Type: TypeKubernetesNotReady, Severity: Pending, NeedsLink: true,
		Message: "The node is not Ready in Kubernetes yet.",
	})
	ClusterCAMismatch = define(Definition{
		Code: "ClusterCAMismatch", Type: TypeDataCorrupt, Severity: Error, NodeLocal: true,
		Message: "The node runs a Kubernetes cluster whose CA is not the site's.",
		Remedy: Advise("Copy the volumes that you need. Then run %s on it, which erases them.",
			OnNode.Run("muster os reset").at(subjectNode)),
	})
	ClusterRestoring = define(Definition{
		Code: "ClusterRestoring", Type: TypeRecovering, Severity: Pending,
		Message: "The cluster is being restored from snapshot {snapshot} on {@master}.",
		Remedy:  Advise("To stop that, run %s.", OnNode.Run("muster snapshot restore --cancel")),
	})
	RestoreSourceUnreachable = define(Definition{
		Code: "RestoreSourceUnreachable", Type: TypeRecoveryBlocked, Severity: Error,
		Message: "The cluster is being restored from a snapshot on {@master}, which is unreachable.",
		Remedy: Advise("Power it on, or run %s on another master.",
			OnNode.Run("muster snapshot restore --cancel").at(chosenNode)),
	})
)

// Reasons why a node may not start Kubernetes, or must wipe its data.
var (
	NotMember = define(Definition{
		Code: "NotMember", Type: TypeMembershipLost, Severity: Error,
		Message: "The node is not a member of the site.",
	})
	EpochPending = define(Definition{
		Code: "EpochPending", Type: TypeSiteForming, Severity: Pending,
		Message: "No master has been chosen to initialise the cluster yet.",
	})
	WipeAfterRemoval = define(Definition{
		Code: "WipeAfterRemoval", Type: TypeMembershipLost, Severity: Pending,
		Message: "The node was removed from the site, so it will wipe its cluster data.",
	})
)
