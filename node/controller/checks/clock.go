package checks

import (
	"os"
	"path/filepath"
	"time"
)

const (
	// timesyncDir is where systemd-timesyncd says that it has heard a time server.
	timesyncDir = "/run/systemd/timesync"
	// timeSyncTimeout is for how long a new cluster waits for that: there may be no time server.
	timeSyncTimeout = 30 * time.Second
)

// TimeSyncWaitReason says that this machine's clock may be wrong still, "" if nobody has to wait for it any more. K3s dates the
// authority of a new cluster by the clock: if that goes ahead and is corrected later, everything refuses the cluster.
func TimeSyncWaitReason(waited time.Duration) string { return timeSyncWaitReason("", waited) }

func timeSyncWaitReason(root string, waited time.Duration) string {
	if _, err := os.Stat(root + timesyncDir); err != nil || waited >= timeSyncTimeout {
		return "" // somebody else sets the clock, or nobody does
	}
	if _, err := os.Stat(filepath.Join(root+timesyncDir, "synchronized")); err == nil {
		return ""
	}
	return "K3s begins a new cluster when this machine's clock is set, or in half a minute"
}
