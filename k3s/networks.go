package k3s

import (
	"net/netip"
	"strings"

	"github.com/muster-edge/muster/k3s/flags"
)

// networkFlags are the K3s flags that set the pod and service networks.
var networkFlags = []string{"cluster-cidr", "service-cidr"}

// Networks returns K3s's pod and service networks from its arguments, or else its configuration files, or else its
// defaults. Invalid values are ignored, since K3s reports them.
func Networks(args []string) (pods, services netip.Prefix) { return networks("", args) }

func networks(root string, args []string) (pods, services netip.Prefix) {
	var found [2]netip.Prefix
	for i, flag := range networkFlags {
		prefix, err := netip.ParsePrefix(userSetting(root, args, flag))
		if err != nil {
			prefix = netip.MustParsePrefix(flags.SharedDefaults[flag])
		}
		found[i] = prefix.Masked()
	}
	return found[0], found[1]
}

// userSetting returns a flag's values in the user's arguments and files, joined by commas.
func userSetting(root string, args []string, flag string) string {
	all, _, _ := Spec{Args: args}.UserFlags(root) // K3s reports a source that it cannot read
	return strings.Join(flags.Values(all, flag), ",")
}

// parseArgs returns the user's flags. Invalid arguments are ignored, since K3s reports them.
func parseArgs(args []string) []flags.Flag {
	words, err := flags.SplitArgs(args)
	if err != nil {
		return nil
	}
	parsedFlags, _ := flags.Parse(words)
	return parsedFlags
}
