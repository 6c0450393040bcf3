package upstream

// RegistriesFile configures containerd's mirrors and credentials, unless RegistriesFlag names another file. K3s reads it
// at startup, and writes a hosts.toml for each registry under "mirrors" or "configs". That file hides the one for
// AnyRegistry. A mirror's "rewrite" applies to all of its endpoints. The embedded registry, if enabled, becomes the
// first endpoint of every mirror.
//
// Source: pkg/agent/containerd/config.go (getHostConfigs), pkg/spegel/registry.go (InjectMirror). Read for K3s of 2026.
//
// Test: RegistriesYAMLConfiguresMirrors, PrivateRegistryFlagSelectsTheFile, TestMediaBundle_StartsWithoutOperator.
const (
	RegistriesFile = "/etc/rancher/k3s/registries.yaml"
	RegistriesFlag = "private-registry"
	AnyRegistry    = "*"
)
