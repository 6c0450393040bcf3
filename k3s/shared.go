package k3s

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"

	"github.com/muster-edge/muster/k3s/flags"
)

// SharedSettings returns a short hash of the settings that must be equal on all servers, or "default" if they are K3s's
// defaults. Invalid arguments are ignored, since K3s reports them.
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
