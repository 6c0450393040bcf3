package condition

// Conditions of the agent itself.
var (
	ControllerFailed = define(Definition{
		Code: "ControllerFailed", Type: TypeAgentDegraded, Severity: Error,
		Message: "The {controller} controller failed and will retry: {error}.",
	})
	ControllerLacksQuorum = define(Definition{
		Code: "ControllerLacksQuorum", Type: TypeLedgerUnavailable, Severity: Error,
		Message: "The {controller} controller cannot write to the ledger and will retry: {error}.",
	})
	ControllerLacksSpace = define(Definition{
		Code: "ControllerLacksSpace", Type: TypeResourcePressure, Severity: Error,
		Message: "The {controller} controller ran out of space and will retry: {error}.",
	})
	LedgerRecordUnreadable = define(Definition{
		Code: "LedgerRecordUnreadable", Type: TypeDataCorrupt, Severity: Error,
		Message: "A ledger record cannot be decoded, so most controllers are paused: {error}.",
	})
	DiskFull = define(Definition{
		Code: "DiskFull", Type: TypeResourcePressure, Severity: Error,
		Message: "The disk is full: {error}.",
		Remedy:  Advise("Free some disk space."),
	})
	StateWriteFailed = define(Definition{
		Code: "StateWriteFailed", Type: TypeAgentDegraded, Severity: Error,
		Message: "The state directory cannot be written: {error}.",
	})
	StateRepaired = define(Definition{
		Code: "StateRepaired", Type: TypeDataCorrupt, Severity: Warning,
		Message: "The node repaired {subject} at {time} UTC: {cause}.",
		Remedy:  Advise("If this recurs, replace the disk. What was damaged is kept with the suffix .damaged."),
	})
	IdentityConflict = define(Definition{
		Code: "IdentityConflict", Type: TypeIdentityConflict, Severity: Error, NodeLocal: true,
		Message: "Another running machine has this node's key.",
		Remedy:  Advise("Shut down one of the two machines, or wipe its state directory."),
	})
	ConfigWarning = define(Definition{
		Code: "ConfigWarning", Type: TypeConfigInvalid, Severity: Warning,
		Message: "Configuration: {warning}",
	})
	PolicyDrift = define(Definition{
		Code: "PolicyDrift", Type: TypeConfigDrift, Severity: Warning,
		Message: "The node's configuration differs from the site's policy, which takes precedence: {difference}.",
		Remedy:  Advise("To change the policy, run %s.", applyConfig),
	})
)

// Conditions that describe a phase, for when no more specific condition explains why the node is not running.
var (
	PhaseStarting = definePhase("PhaseStarting", TypeNodeStarting,
		"The agent is loading its identity and its state.")
	PhaseSearching = definePhase("PhaseSearching", TypeSiteForming,
		"Searching for nodes with the same token and network_id.")
	PhaseFounding = definePhase("PhaseFounding", TypeSiteForming,
		"Bootstrapping a site with other nodes.")
	PhaseEnrolling = definePhase("PhaseEnrolling", TypeJoinPending,
		"Asking a site for admission.")
	PhaseJoining = definePhase("PhaseJoining", TypeNodeStarting,
		"Waiting for the coordinator to assign a role and an address.")
	PhaseConnecting = definePhase("PhaseConnecting", TypeNodeStarting,
		"Connecting to the mesh.")
	PhaseInstalling = definePhase("PhaseInstalling", TypeNodeStarting,
		"Kubernetes is starting.")
	PhaseUnready = definePhase("PhaseUnready", TypeKubernetesNotReady,
		"Waiting for Kubernetes to become Ready again.")
	PhaseBlocked = define(Definition{
		Code: "PhaseBlocked", Type: TypeAgentDegraded, Severity: Error,
		Message: "The node cannot continue without intervention.",
	})
)

func definePhase(code Code, t Type, message string) Code {
	return define(Definition{Code: code, Type: t, Severity: Pending, Message: message})
}

// Conditions of other nodes.
var (
	NodeUnreachable = define(Definition{
		Code: "NodeUnreachable", Type: TypeNodeUnreachable, Severity: Warning, NeedsLink: true,
		Message: "The node has been unreachable for {duration}.",
		Remedy:  Advise("Check its power and its network."),
	})
	NodeShutDown = define(Definition{
		Code: "NodeShutDown", Type: TypeNodeUnreachable, Severity: Warning, NeedsLink: true,
		Message: "The node was shut down, and is not replaced automatically.",
		Remedy:  Advise("Power it on. If it is a master that will not return, run %s.", OnSite.Run("muster node replace {@node}")),
	})
	NodeNotSeen = define(Definition{
		Code: "NodeNotSeen", Type: TypeNodeUnreachable, Severity: Warning, NeedsLink: true,
		Message: "The node has been unreachable since this agent started.",
		Remedy:  Advise("Check its power and its network."),
	})
	FounderUnreachable = define(Definition{
		Code: "FounderUnreachable", Type: TypeNodeUnreachable, Severity: Warning, NeedsLink: true,
		Message: "This initial master has not started in its role yet, and has been unreachable for {duration}.",
		Remedy:  Advise("Check its power and its network."),
	})
)
