package flags

import (
	"maps"
	"slices"
	"strings"
)

// SharedDefaults are the settings that K3s wants equal on all servers, with their defaults
// (docs.k3s.io/cli/server#critical-configuration-values): one with others ends with
// "critical configuration value mismatch". What Muster sets itself is left out.
var SharedDefaults = map[string]string{
	"cluster-cidr": "10.42.0.0/16", "service-cidr": "10.43.0.0/16",
	"cluster-dns": "10.43.0.10", "cluster-domain": "cluster.local",
	"disable-cloud-controller": "false", "disable-helm-controller": "false", "disable-network-policy": "false",
	"egress-selector-mode": "agent", "flannel-backend": "vxlan", "flannel-external-ip": "false",
	"flannel-ipv6-masq": "false", "secrets-encryption": "false", "supervisor-metrics": "false",
	"secrets-encryption-provider": "aescbc",
}

// disabledService is the one value of --disable that counts among them.
const disabledService = "servicelb"

// Shared returns those of a server's settings that all servers of a cluster have to share, by name, and none with K3s's
// default.
func Shared(parsedFlags []Flag, embeddedRegistry bool) map[string]string {
	set := map[string]string{}
	if embeddedRegistry {
		set["embedded-registry"] = "true"
	}
	for _, flag := range parsedFlags {
		if flag.Name == "disable" && slices.Contains(strings.Split(flag.Value, ","), disabledService) {
			set[disabledService] = "disabled"
		}
		if _, is := SharedDefaults[flag.Name]; is {
			set[flag.Name] = flag.Value
		}
	}
	maps.DeleteFunc(set, func(name, value string) bool { return value == SharedDefaults[name] })
	return set
}
