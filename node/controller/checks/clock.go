package checks

import (
	"os"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

const (
	// timesyncDir is where systemd-timesyncd records that it has synchronised with an NTP server.
	timesyncDir = "/run/systemd/timesync"
	// timeSyncTimeout limits how long a new cluster waits for that, because there may be no NTP server.
	timeSyncTimeout = 30 * time.Second
)

// TimeSyncWaitReason returns a condition while a new cluster should wait for the clock. K3s dates the cluster's CA by
// the clock, and if that is ahead and corrected later, no client accepts the certificates.
func TimeSyncWaitReason(waited time.Duration) condition.Condition {
	return timeSyncWaitReason("", waited)
}

func timeSyncWaitReason(root string, waited time.Duration) condition.Condition {
	if _, err := os.Stat(root + timesyncDir); err != nil || waited >= timeSyncTimeout {
		return condition.Condition{} // another service sets the clock, or none does
	}
	if _, err := os.Stat(filepath.Join(root+timesyncDir, "synchronized")); err == nil {
		return condition.Condition{}
	}
	return condition.TimeSyncPending.New("timeout", timeSyncTimeout)
}
