package condition

// Progress of the site's configuration.
var (
	ConfigHalted = define(Definition{
		Code: "ConfigHalted", Type: TypeRolloutHalted, Severity: Warning,
		Message: "The configuration failed on {@node}.",
		Remedy: Advise("Run %s with a fixed configuration, or %s to return to the previous one.",
			applyConfig, OnSite.Run("muster config undo")),
	})
	ConfigNodeLost = define(Definition{
		Code: "ConfigNodeLost", Type: TypeNodeUnreachable, Severity: Warning,
		Message: "The node did not come back online after it applied the configuration.",
		Remedy:  Advise("Check its power, its network and its console."),
	})
	ConfigEdited = define(Definition{
		Code: "ConfigEdited", Type: TypeConfigDrift, Severity: Warning,
		Message: "The configuration file was edited on the node. The site's next revision replaces it.",
		Remedy:  Advise("Add the changes that you want to keep to the site's file, and run %s.", applyConfig),
	})
	ImagesDiffer = define(Definition{
		Code: "ImagesDiffer", Type: TypeConfigDrift, Severity: Warning, SiteWide: true,
		Message: "The site has no release, and the image of {@nodes} is not {version}, which the other nodes run.",
		Remedy:  Advise("To give every node the same image, run %s with that image.", startRollout),
	})
	ConfigKeysDropped = define(Definition{
		Code: "ConfigKeysDropped", Type: TypeConfigDrift, Severity: Warning,
		Message: "The site's configuration replaced the node's own file, and lacks that file's values for {keys}.",
		Remedy: Advise("Add those that you need to the site's file, with labels and taints under `nodes`, and run %s. "+
			"The next revision ends this warning.", applyConfig),
	})
	ConfigFileDiffers = define(Definition{
		Code: "ConfigFileDiffers", Type: TypeConfigDrift, Severity: Pending,
		Message: "The node's file differs from the one in this preview and is replaced too, which may need a reboot.",
		Remedy:  Advise("To keep its own settings, add them to the site's file."),
	})
)

// Conditions of a configuration change on one node.
var (
	ConfigAwaitsVIP = define(Definition{
		Code: "ConfigAwaitsVIP", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "Waiting for the Kubernetes API to answer at {address} with a valid certificate. K3s restarts on one " +
			"master at a time to add the address.",
	})
	VIPNotVerified = define(Definition{
		Code: "VIPNotVerified", Type: TypeRolloutProgressing, Severity: Pending,
		Message: "The Kubernetes API does not work at the new virtual IP yet: {error}.",
	})
	ConfigNeedsOSImage = define(Definition{
		Code: "ConfigNeedsOSImage", Type: TypeConfigDrift, Severity: Warning,
		Message: "These keys have no effect on the node, because it is a package installation: {keys}.",
		Remedy:  Advise("Make these changes with the tools that manage its OS."),
	})
	ConfigAwaitsReboot = define(Definition{
		Code: "ConfigAwaitsReboot", Type: TypeConfigDrift, Severity: Warning,
		Message: "These keys take effect when the node next boots: {keys}.",
		Remedy:  Advise("Run %s on it.", OnNode.Run("muster node reboot").at(subjectNode)),
	})
	ConfigFilesOutdated = define(Definition{
		Code: "ConfigFilesOutdated", Type: TypeConfigDrift, Severity: Warning,
		Message: "These files or users on the node do not match its configuration: {names}.",
		Remedy: Advise("Run %s on it, because nothing is removed while a configuration file is ignored. Then run %s.",
			OnNode.Run("muster config show").at(subjectNode), OnNode.Run("muster node reboot").at(subjectNode)),
	})
)

// Conditions of the settings that only masters can decrypt.
var (
	MasterSettingsInvalid = define(Definition{
		Code: "MasterSettingsInvalid", Type: TypeConfigInvalid, Severity: Error,
		Message: "K3s does not start, because the node cannot use the masters' settings of configuration {revision}: " +
			"{error}.",
		Remedy: Advise("Run %s with a corrected file.", applyConfig),
	})
	MasterSettingsLost = define(Definition{
		Code: "MasterSettingsLost", Type: TypeConfigDrift, Severity: Warning,
		Message: "The master runs without k3s.env and most of k3s.args, because only the lost masters could decrypt " +
			"them.",
		Remedy: Advise("Run %s with your copy of the site's configuration file.", applyConfig),
	})
)
