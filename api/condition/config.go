package condition

// Progress of the site's configuration.
var (
	ConfigHalted = define(Definition{
		Code: "ConfigHalted", Type: TypeRolloutHalted, Severity: Warning,
		Message: "The configuration failed on {@node}.",
		Remedy: "Run `muster config apply` with a fixed configuration, or `muster config undo` to return to the " +
			"previous one.",
	})
	ConfigWithheld = define(Definition{
		Code: "ConfigWithheld", Type: TypeRolloutHalted, Severity: Pending,
		Message: "The node keeps its current configuration, because the new one failed on another node.",
	})
	ConfigNodeLost = define(Definition{
		Code: "ConfigNodeLost", Type: TypeNodeUnreachable, Severity: Warning,
		Message: "The node did not come back online after it applied the configuration.",
		Remedy:  "Check its power, its network and its console.",
	})
	ConfigDeferred = define(Definition{
		Code: "ConfigDeferred", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "The node will apply the configuration when it is back online.",
	})
	ConfigOverridden = define(Definition{
		Code: "ConfigOverridden", Type: TypeConfigDrift, Severity: Pending,
		Message: "A user changed the configuration on the node.",
		Remedy:  "Run `muster config resume` on it to use the site's configuration again.",
	})
	ConfigFileDiffers = define(Definition{
		Code: "ConfigFileDiffers", Type: TypeConfigDrift, Severity: Pending,
		Message: "The node's file differs from the one in this preview and is replaced too, which may need a reboot.",
		Remedy:  "To keep its own settings, first run `muster config apply` with --node and its file.",
	})
)

// Conditions of a configuration change on one node.
var (
	ConfigPending = define(Definition{
		Code: "ConfigPending", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "The configuration {id} is not applied yet. It needs a restart (scope: {scope}).",
	})
	ConfigRejected = define(Definition{
		Code: "ConfigRejected", Type: TypeConfigInvalid, Severity: Warning,
		Message: "The configuration cannot be applied on the node: {error}.",
	})
	ConfigNeedsOSImage = define(Definition{
		Code: "ConfigNeedsOSImage", Type: TypeConfigDrift, Severity: Warning,
		Message: "These keys have no effect on the node, because it is a package installation: {keys}.",
		Remedy:  "Make these changes with the tools that manage its OS.",
	})
	ConfigAwaitsReboot = define(Definition{
		Code: "ConfigAwaitsReboot", Type: TypeConfigDrift, Severity: Warning,
		Message: "These keys take effect when the node next boots: {keys}.",
		Remedy:  "Run `muster node reboot` on it.",
	})
	ConfigFilesOutdated = define(Definition{
		Code: "ConfigFilesOutdated", Type: TypeConfigDrift, Severity: Warning,
		Message: "These files, units or users on the node do not match its configuration: {names}.",
		Remedy: "Run `muster config show` on it, because nothing is removed while a configuration file is ignored. " +
			"Then reboot it.",
	})
	K3sAwaitsConfig = define(Definition{
		Code: "K3sAwaitsConfig", Type: TypeNodeStarting, Severity: Pending,
		Message: "K3s does not start until the node has applied revision {revision} of the site's configuration.",
	})
)

// Conditions of the settings that only masters can decrypt.
var (
	MasterSettingsPending = define(Definition{
		Code: "MasterSettingsPending", Type: TypeNodeStarting, Severity: Pending,
		Message: "Waiting for another master to share the encrypted K3s server settings with this node.",
	})
	MasterSettingsInvalid = define(Definition{
		Code: "MasterSettingsInvalid", Type: TypeConfigInvalid, Severity: Error,
		Message: "K3s does not start, because the node cannot use the masters' settings of configuration {revision}: " +
			"{error}.",
		Remedy: "Run `muster config apply` with a corrected file.",
	})
	MasterSettingsLost = define(Definition{
		Code: "MasterSettingsLost", Type: TypeConfigDrift, Severity: Warning,
		Message: "The master runs without k3s.env and most of k3s.args, because only the lost masters could decrypt " +
			"them.",
		Remedy: "Run `muster config apply` with your copy of the site's configuration file.",
	})
)
