package k3s

import (
	"slices"
	"strings"

	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/upstream"
)

// electionArgs lengthen the leader election timeouts, so that a surviving server outlasts the loss of etcd's leader.
//
// K3s exits when it cannot renew a lease before the deadline, which by default is 10 s, and etcd accepts no writes for
// up to 12 s (docs/reference/benchmarks.md). That exit would cost a site of two or three masters its quorum. Both
// values are 5 s above the defaults, which keeps the margin between them. The cost is that controllers fail over from a
// lost server 5 s later.
var electionArgs = []string{"leader-elect-lease-duration=20s", "leader-elect-renew-deadline=15s"}

// electionFlags returns electionArgs by K3s flag, for each component whose leader election the user has not configured.
func (s Spec) electionFlags() map[string][]string {
	parsedFlags := append(parseArgs(s.Args), s.fileFlags...)
	lists := map[string][]string{}
	for _, names := range upstream.ElectedComponentFlags {
		configured := slices.ContainsFunc(parsedFlags, func(flag flags.Flag) bool {
			return slices.Contains(names, flag.Name) && configuresElection(flag.Value)
		})
		if !configured {
			lists[names[0]] = electionArgs
		}
	}
	return lists
}

// configuresElection reports whether a component's argument can set its leader election. The scheduler's configuration
// file can, and flags would override it.
func configuresElection(arg string) bool {
	arg = strings.TrimLeft(arg, "-")
	return strings.HasPrefix(arg, "leader-elect") || strings.HasPrefix(arg, "config=")
}
