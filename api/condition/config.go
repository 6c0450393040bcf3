package condition

// Progress of the site's configuration.
var (
	ConfigHalted = define(Definition{
		Code: "ConfigHalted", Type: TypeRolloutHalted, Severity: Warning,
		Message: "The configuration failed on {@node}.",
		Remedy: "Run `muster config apply` with a fixed configuration, or `muster config undo` to return to the " +
			"previous one.",
	})
	ConfigNodeLost = define(Definition{
		Code: "ConfigNodeLost", Type: TypeNodeUnreachable, Severity: Warning,
		Message: "The node did not come back online after it applied the configuration.",
		Remedy:  "Check its power, its network and its console.",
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
)

// Conditions of the settings that only masters can decrypt.
var (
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
