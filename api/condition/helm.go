package condition

// Progress of the coordinator's application controller.
var (
	ChartApplying = define(Definition{
		Code: "ChartApplying", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "Helm is applying chart {chart} of {version}.",
	})
	ApplicationSoaking = define(Definition{
		Code: "ApplicationSoaking", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "The application {version} is ready. It is accepted when it has run for {soak} without a container restart.",
	})
	ApplicationAwaitsNode = define(Definition{
		Code: "ApplicationAwaitsNode", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "The assessment of {version} waits for {@node}, which is offline or restarting.",
		Remedy:  Advise("Bring the node back. If it is lost, run %s.", removeNode),
	})
	ApplicationAwaitsSpace = define(Definition{
		Code: "ApplicationAwaitsSpace", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "Application {version} does not work, but is not rolled back, because the disk of {@node} is full.",
		Remedy:  Advise("Free space on {@node}. The application is then checked again."),
	})
)

// Reasons why an application is not healthy, or has failed its trial. The ledger stores them.
var (
	ChartInvalid = define(Definition{
		Code: "ChartInvalid", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "Chart {chart} does not render with the site's values: {error}.",
		Remedy:  Advise("Correct the chart, or `applications.values.{chart}` in the site's configuration."),
	})
	ChartFailed = define(Definition{
		Code: "ChartFailed", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "Helm could not apply chart {chart}: {error}.",
	})
	ChartNeedsSetting = define(Definition{
		Code: "ChartNeedsSetting", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "Helm could not apply chart {chart} without `{setting}: true`: {error}.",
		Remedy:  Advise("If the change is intended, set `{setting}: true` for the chart in bundle.yaml."),
	})
	ChartNotReady = define(Definition{
		Code: "ChartNotReady", Type: TypeApplicationDegraded, Severity: Pending,
		Message: "The {object} of chart {chart} is not ready: {reason}.",
	})
	PodNotReady = define(Definition{
		Code: "PodNotReady", Type: TypeApplicationDegraded, Severity: Pending,
		Message: "Pod {namespace}/{pod} of chart {chart} is not ready: {reason}.",
	})
	PodRestarted = define(Definition{
		Code: "PodRestarted", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "Pod {namespace}/{pod} of chart {chart} keeps restarting (restarts: {restarts}, last exit: {exit}).",
	})
)

// Conditions of the site's values, and of releases that no bundle manages any more.
var (
	ValuesRejected = define(Definition{
		Code: "ValuesRejected", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "Application {version} uses its previous values, not those of the configuration.",
		Remedy: Advise("Run %s with a fixed configuration, or %s to return to the previous one.",
			applyConfig, OnSite.Run("muster config undo")),
	})
	ValuesLost = define(Definition{
		Code: "ValuesLost", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "The application is not installed, updated or repaired, because the coordinator does not have the " +
			"site's values.",
		Remedy: Advise("Run %s in a fleet, or else %s with your copy of the site's configuration file.",
			Anywhere.Run("muster fleet apply"), applyConfig),
	})
	ValuesUnused = define(Definition{
		Code: "ValuesUnused", Type: TypeConfigInvalid, Severity: Warning,
		Message: "The values for {names} have no effect, because {version} has no such chart (it has: {charts}).",
		Remedy:  Advise("Correct the names under `applications.values`, unless they are for a later bundle."),
	})
	ReleasesOrphaned = define(Definition{
		Code: "ReleasesOrphaned", Type: TypeApplicationDegraded, Severity: Warning,
		Message: "These Helm releases are still installed, but are not part of {version}: {releases}.",
		Remedy:  Advise("In the next bundle.yaml, list each under `charts` or `uninstall`."),
	})
)
