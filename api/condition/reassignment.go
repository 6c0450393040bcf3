package condition

// Reasons why a node does not have its row, or its preferred name or role.
var (
	RowAmbiguous = define(Definition{
		Code: "RowAmbiguous", Type: TypeConfigDrift, Severity: Warning, SiteWide: true,
		Message: "The row nodes.{row} applies to no node, because it matches several, such as {@nodes}.",
		Remedy:  Advise("Select the machine by the MAC address or the ID that %s shows.", OnSite.Run("muster nodes -o wide")),
	})
	RowDuplicate = define(Definition{
		Code: "RowDuplicate", Type: TypeConfigDrift, Severity: Warning,
		Message: "The row nodes.{row} has no effect, because the node already has the row nodes.{other}.",
		Remedy:  Advise("Remove one of them."),
	})
	NameTaken = define(Definition{
		Code: "NameTaken", Type: TypeConfigDrift, Severity: Warning,
		Message: "The node cannot be renamed to {name} while another node has that name.",
		Remedy:  Advise("To swap two names, first give one of the nodes a third name."),
	})
	RenameBlockedByStorage = define(Definition{
		Code: "RenameBlockedByStorage", Type: TypeConfigDrift, Severity: Warning,
		Message: "The node is not renamed, because {storage} is bound to the name {name}.",
		Remedy: Advise("Use the node's present name as the key of its row. Or move the data elsewhere and remove that " +
			"storage from the node; see docs/guides/nodes.md."),
	})
	ReassignmentRequiresMasters = define(Definition{
		Code: "ReassignmentRequiresMasters", Type: TypeRoleChangeBlocked, Severity: Warning,
		Message: "The master should get another name, or give its role to a preferred node. It must leave the cluster " +
			"for that, which requires three masters.",
		Remedy: Advise("Put its present name and role into its row, or set p2p.masters to 3 until the change is complete. " +
			"In a new site, a row applies from the first boot."),
	})
	ReassignmentRequiresNode = define(Definition{
		Code: "ReassignmentRequiresNode", Type: TypeRoleChangeBlocked, Severity: Warning, NeedsLink: true,
		Message: "The node's name or role should change, but cannot while {@node} is offline or unhealthy.",
		Remedy:  Advise("Repair that node. The change then continues by itself."),
	})
	RoleMoveManual = define(Definition{
		Code: "RoleMoveManual", Type: TypeRoleChangeBlocked, Severity: Warning,
		Message: "{@successor} is preferred to this master. A role moves automatically only among three or more masters, " +
			"and with p2p.dynamic_roles.",
		Remedy: Advise("In a site with several masters, run %s.", OnSite.Run("muster node replace {@node}")),
	})
	DemotionAwaitsWitness = define(Definition{
		Code: "DemotionAwaitsWitness", Type: TypeRoleChangeBlocked, Severity: Warning,
		Message: "The other two masters cannot reach the witness. Without it, they would not survive a failure.",
		Remedy:  Advise("Start the witness, or correct p2p.witness. To keep the third master, set p2p.masters to 3."),
	})
	PromotionDelayed = define(Definition{
		Code: "PromotionDelayed", Type: TypeRoleChangeBlocked, Severity: Warning,
		Message: "The node should be a master, but has failed or was replaced before. It is promoted once it has been " +
			"healthy for {time}.",
		Remedy: Advise("To promote it now, run %s.", OnSite.Run("muster node replace MASTER")),
	})
	MasterPreferenceUnmet = define(Definition{
		Code: "MasterPreferenceUnmet", Type: TypeConfigDrift, Severity: Warning,
		Message: "The node prefers the role master, but stays a worker, because it takes precedence over no master.",
		Remedy:  Advise("In the table of nodes, give the role master to this node, and to no more nodes than p2p.masters."),
	})
	WorkerPreferenceUnmet = define(Definition{
		Code: "WorkerPreferenceUnmet", Type: TypeConfigDrift, Severity: Warning,
		Message: "The node prefers the role worker, but stays a master, because no other node can take that role now.",
		Remedy:  Advise("Add or repair a node that may be a master."),
	})
	NoSchedulableNode = define(Definition{
		Code: "NoSchedulableNode", Type: TypePodsNotStarting, Severity: Warning, SiteWide: true,
		Message: "A worker was promoted to master, and now every online node has a taint. Only pods that tolerate " +
			"it can run.",
		Remedy: Advise("Add or repair a worker, or remove --node-taint from k3s.args."),
	})
	HardwareClaimed = define(Definition{
		Code: "HardwareClaimed", Type: TypeIdentityConflict, Severity: Warning, Permanent: true,
		Message: "The node's serial number or MAC address is also reported by {@claimants}, which joined later.",
		Remedy: Advise("Compare the IDs in %s with the machines' screens. Give a machine that is yours its own row in the "+
			"table of nodes. If it is not yours, run %s.",
			OnSite.Run("muster nodes -o wide"), OnSite.Run("muster node revoke NODE")),
	})
	NodeReinstalled = define(Definition{
		Code: "NodeReinstalled", Type: TypeNodeUnreachable, Severity: Warning, NeedsLink: true, Permanent: true,
		Message: "The node is unreachable, and seems to have been reinstalled: {@new} has joined since, and reports " +
			"the same hardware.",
		Remedy: Advise("Make sure that it is the same machine. Then run %s. The machine takes over the row, and the name "+
			"unless storage is already bound to the new one.",
			OnMaster.Run("muster node remove {id}")),
	})
)
