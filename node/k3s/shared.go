package k3s

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"

	"github.com/muster-edge/muster/node/k3s/flags"
)

// SharedSettings returns a short hash of those of a server's settings that all servers of
// a cluster have to share, "default" when they are K3s's. Arguments that K3s would not
// understand do not count: it says so itself.
func SharedSettings(args []string, embeddedRegistry bool) string {
	set := flags.Shared(parseArgs(args), embeddedRegistry)
	if len(set) == 0 {
		return "default"
	}
	sum := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(set)) {
		sum.Write([]byte(name + "=" + set[name] + "\n"))
	}
	return hex.EncodeToString(sum.Sum(nil)[:8])
}
