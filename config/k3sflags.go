package config

import (
	"fmt"
	"strings"

	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/k3s/flags"
)

// networkFlags are the K3s flags whose value is a CIDR.
var networkFlags = map[string]bool{"cluster-cidr": true, "service-cidr": true}

// checkArg validates every flag in an argument, which may contain several. The message reveals only the flag's name.
func checkArg(arg string) string {
	words, err := flags.Split(arg)
	if err != nil {
		return err.Error()
	}
	parsedFlags, _ := flags.Parse(words)
	for _, flag := range parsedFlags {
		if reason, reserved := flags.Reserved[flag.Name]; reserved {
			return fmt.Sprintf("%s is reserved and must be removed: %s", flags.WithDashes(flag.Name), reason)
		}
		if networkFlags[flag.Name] && flag.Value != "" {
			if problem := checkCIDR(flag.Value); problem != "" {
				return flags.WithDashes(flag.Name) + " " + problem
			}
		}
	}
	return ""
}

// checkNodeLabel returns the reason why Kubernetes would reject a node with the label, or "".
func checkNodeLabel(label string) string {
	key, value, _ := strings.Cut(label, "=")
	if strings.Contains(value, ",") {
		return "K3s treats everything after the label " + tree.SafeKey(key) + " as its value; repeat --node-label " +
			"for each label"
	}
	if !flags.IsValidLabel(label) {
		return "invalid node label " + tree.SafeKey(label) +
			": the name and the value may each have up to 63 letters, digits, dots, hyphens and underscores"
	}
	if !flags.KubeletMaySet(key) {
		return fmt.Sprintf("K3s will exit because a kubelet may not set the label %s; remove it and run `k3s "+
			"kubectl label node NAME %[1]s=…`", key)
	}
	return ""
}

// hasUnicodeDash reports whether an argument starts with a typographic dash, which word processors substitute for "--".
func hasUnicodeDash(arg string) bool {
	return strings.IndexAny(arg, "–—−") == 0
}

func checkEnvName(name string) string {
	if !envName.MatchString(name) {
		return "is not a valid environment variable name"
	}
	if reason, reserved := flags.ReservedEnv[name]; reserved {
		return "is reserved and must be removed: " + reason
	}
	return ""
}

// edgeVPNHints gives Muster's equivalent of each EdgeVPN variable that has one.
var edgeVPNHints = map[string]string{
	"EDGEVPNTOKEN":          "set p2p.network_token",
	"EDGEVPNDHT":            "set p2p.disable_dht",
	"EDGEVPNBOOTSTRAPPEERS": "set p2p.bootstrap",
	"DHCP":                  "the site allocates all mesh addresses",
	"DHCPLEASEDIR":          "the site allocates all mesh addresses",
	"ADDRESS":               "the site allocates all mesh addresses, from p2p.vpn.range",
	"ROUTER":                "the site allocates all mesh addresses",
	"DNSADDRESS":            "set p2p.dns",
	"DNSFORWARD":            "set p2p.dns",
	"API":                   "the status API is a root-only Unix socket",
	"APILISTEN":             "the status API is a root-only Unix socket",
	"APILISTENUNIXMODE":     "the status API is a root-only Unix socket",
	"EDGEVPNMTU":            "the MTU is detected automatically",
	"EDGEVPNPRIVKEYCACHE":   "a node's identity is always persistent",
	"EDGEVPNLOGLEVEL":       "set p2p.loglevel",
}
