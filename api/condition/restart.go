package condition

var skipGates = OnMaster.Run("muster rollout resume --skip-gates")

var rebootWithoutGates = Advise("To reboot without waiting, for this change only, run %s.", skipGates)

var ignoreBudgets = OnNode.Run("muster node reboot --ignore-budgets").at(subjectNode)

// Conditions of the restart sequence, in its order.
var (
	RestartQueued = define(Definition{
		Code: "RestartQueued", Type: TypeRestartPending, Severity: Pending,
		Message: "Waiting for the coordinator to grant the node a restart lease ({kind}).",
	})
	RestartAwaitsQuorum = define(Definition{
		Code: "RestartAwaitsQuorum", Type: TypeRestartPending, Severity: Pending,
		Message: "The masters cannot grant a restart lease without quorum. K3s keeps running until they can.",
	})
	RestartAwaitsRedundancy = define(Definition{
		Code: "RestartAwaitsRedundancy", Type: TypeRestartPending, Severity: Pending,
		Message: "The restart is waiting, because the site would have no quorum without this master. With two masters, " +
			"the other one must reach the witness.",
		Remedy: rebootWithoutGates,
	})
	RestartHookFailed = define(Definition{
		Code: "RestartHookFailed", Type: TypeRestartPending, Severity: Pending,
		Message: "The reboot is waiting for the restart hook, which failed and is retried every minute: {error}.",
		Remedy:  rebootWithoutGates,
	})
	DrainAwaitsBudget = define(Definition{
		Code: "DrainAwaitsBudget", Type: TypeRestartPending, Severity: Pending,
		Message: "The node is cordoned, and waits until pod {pod} may be evicted: {budget}.",
	})
	DrainTimedOut = define(Definition{
		Code: "DrainTimedOut", Type: TypeRestartPending, Severity: Pending,
		Message: "Pod {pod} still may not be evicted: {budget}. The coordinator deletes it if it is an application's only replica.",
	})
	RebootPostponed = define(Definition{
		Code: "RebootPostponed", Type: TypeRestartPending, Severity: Warning,
		Message: "The reboot is postponed, because pod {pod} may not be evicted: {budget}. The node is uncordoned, and " +
			"tries again later.",
		Remedy: Advise("Repair the application's other replicas. To reboot anyway and risk an outage, run %s on the node.",
			ignoreBudgets),
	})
	RebootAwaitsJob = define(Definition{
		Code: "RebootAwaitsJob", Type: TypeRestartPending, Severity: Warning,
		Message: "The reboot is postponed until pod {pod} has finished its Job: {budget}. The node is uncordoned, and " +
			"tries again later.",
		Remedy: Advise("Wait for the Job, or delete it. To reboot anyway and interrupt it, run %s on the node.", ignoreBudgets),
	})
	DrainFailed = define(Definition{
		Code: "DrainFailed", Type: TypeRestartPending, Severity: Warning,
		Message: "The reboot is postponed, because the drain fails although the API server is ready: {error}. The node " +
			"tries again later.",
		Remedy: Advise("Repair or delete the object or webhook that the error names. To reboot anyway and risk an outage, "+
			"run %s on the node.", ignoreBudgets),
	})
	Rebooting = define(Definition{
		Code: "Rebooting", Type: TypeRestartPending, Severity: Pending,
		Message: "The node is rebooting.",
	})
	RebootFailed = define(Definition{
		Code: "RebootFailed", Type: TypeRestartPending, Severity: Warning,
		Message: "The reboot failed and was abandoned: {error}.",
		Remedy:  Advise("Run %s to request it again.", OnNode.Run("muster node reboot")),
	})
	RestartRecovering = define(Definition{
		Code: "RestartRecovering", Type: TypeRestartPending, Severity: Pending,
		Message: "The node has restarted, and holds its restart lease until it is healthy.",
	})
)

// Reasons why a node does not get a restart lease of any kind.
var (
	WaitingForGateCheck = define(Definition{
		Code: "WaitingForGateCheck", Type: TypeRestartPending, Severity: Pending,
		Message: "Waiting for the coordinator to check upgrade.wait_for.",
	})
	WaitingForGate = define(Definition{
		Code: "WaitingForGate", Type: TypeRestartPending, Severity: Pending,
		Message: "No node reboots until {object} passes upgrade.wait_for: {reason}.",
		Remedy:  rebootWithoutGates,
	})
	RebootStalled = define(Definition{
		Code: "RebootStalled", Type: TypeRestartPending, Severity: Warning, SiteWide: true,
		Message: "A planned reboot has waited for the same gate, restart hook or workload for more than {duration}.",
	})
	WaitingForReboot = define(Definition{
		Code: "WaitingForReboot", Type: TypeRestartPending, Severity: Pending,
		Message: "Waiting for the planned restart of {@node}.",
	})
	WaitingForConfigTrial = define(Definition{
		Code: "WaitingForConfigTrial", Type: TypeRestartPending, Severity: Pending,
		Message: "Waiting for a new configuration to pass its health check on {@node}.",
		Remedy:  Advise("Run %s for its progress.", OnSite.Run("muster config status")),
	})
	WaitingForK3sRecovery = define(Definition{
		Code: "WaitingForK3sRecovery", Type: TypeRestartPending, Severity: Pending,
		Message: "Waiting for K3s on {@node} to become healthy after its restart.",
		Remedy:  Advise("Run %s on {@node}.", OnNode.Run("muster why").at("{@node}")),
	})
	WaitingForUnhealthyNode = define(Definition{
		Code: "WaitingForUnhealthyNode", Type: TypeRestartPending, Severity: Pending,
		Message: "Waiting for {@node} to become healthy after its restart.",
		Remedy: Advise("Run %s on {@node}. To continue without it, run %s.",
			OnNode.Run("muster why").at("{@node}"), removeNode),
	})
	WaitingForOfflineNode = define(Definition{
		Code: "WaitingForOfflineNode", Type: TypeRestartPending, Severity: Pending,
		Message: "Waiting for {@node} to return from its restart.",
		Remedy:  Advise("Bring the node back. If it is lost, run %s.", removeNode),
	})
	ImageFailedOnPeer = define(Definition{
		Code: "ImageFailedOnPeer", Type: TypeRolloutHalted, Severity: Warning,
		Message: "{@node} did not become healthy with the same image.",
		Remedy: Advise("Run %s on {@node} for the cause, or %s to try the image on this node.",
			OnNode.Run("muster os status").at("{@node}"), OnNode.Run("muster node reboot --force")),
	})
	ConfigFailedOnPeer = define(Definition{
		Code: "ConfigFailedOnPeer", Type: TypeRolloutHalted, Severity: Warning,
		Message: "{@node} did not become healthy with the same configuration.",
		Remedy:  Advise("Run %s for the cause.", OnSite.Run("muster config status")),
	})
)
