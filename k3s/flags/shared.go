package flags

import (
	"maps"
	"slices"
	"strings"
)

// SharedDefaults are the settings that must be equal on all servers, with their defaults
// (docs.k3s.io/cli/server#critical-configuration-values). A server that differs exits with "critical configuration
// value mismatch". Settings that Muster manages are omitted.
var SharedDefaults = map[string]string{
	"cluster-cidr": "10.42.0.0/16", "service-cidr": "10.43.0.0/16",
	"cluster-dns": "10.43.0.10", "cluster-domain": "cluster.local",
	"disable-cloud-controller": "false", "disable-helm-controller": "false", "disable-network-policy": "false",
	"egress-selector-mode": "agent", "flannel-backend": "vxlan", "flannel-external-ip": "false",
	"flannel-ipv6-masq": "false", "secrets-encryption": "false", "supervisor-metrics": "false",
	"secrets-encryption-provider": "aescbc",
}

// disabledService is the only value of --disable that must be equal on all servers.
const disabledService = "servicelb"

// Shared returns the server's settings that must be equal on all servers, by name. It omits those with K3s's default
// value.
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
