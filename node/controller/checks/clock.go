package checks

import (
	"os"
	"path/filepath"
	"time"
)

const (
	// timesync is where systemd-timesyncd says that it has heard a time server.
	timesync = "/run/systemd/timesync"
	// clockPatience is for how long a new cluster waits for that: there may be no time server.
	clockPatience = 30 * time.Second
)

// AwaitsTime says that this machine's clock may be wrong still, "" if nobody has to wait for it any more. K3s dates the
// authority of a new cluster by the clock: if that goes ahead and is corrected later, everything refuses the cluster.
func AwaitsTime(waited time.Duration) string { return awaitsTime("", waited) }

func awaitsTime(root string, waited time.Duration) string {
	if _, err := os.Stat(root + timesync); err != nil || waited >= clockPatience {
		return "" // somebody else sets the clock, or nobody does
	}
	if _, err := os.Stat(filepath.Join(root+timesync, "synchronized")); err == nil {
		return ""
	}
	return "K3s begins a new cluster when this machine's clock is set, or in half a minute"
}
