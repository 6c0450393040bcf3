package k3s

import (
	"cmp"
	"net/netip"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/node/k3s/flags"
	"github.com/muster-edge/muster/node/k3s/upstream"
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

// userSetting returns a flag's values, joined by commas, from the arguments or else from the last configuration file
// that sets it. It returns "" if the flag is not set.
func userSetting(root string, args []string, flag string) string {
	var value string
	dropIns, _ := filepath.Glob(root + upstream.ConfigDir + "/*.y*ml") // fails only for a malformed pattern
	for _, path := range append([]string{root + upstream.ConfigFile}, dropIns...) {
		if file, err := readConfig(path); err == nil {
			value = cmp.Or(joinValues(file, flag), value)
		}
	}
	return cmp.Or(joinValues(parseArgs(args), flag), value)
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

// joinValues returns a flag's values, joined by commas.
func joinValues(parsedFlags []flags.Flag, flag string) string {
	return strings.Join(flags.Values(parsedFlags, flag), ",")
}
