package checks

import (
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
)

// timeSyncTimeout limits how long a new cluster waits for time synchronisation, because there may be no NTP server.
const timeSyncTimeout = 30 * time.Second

// timeDaemonDirs exist while chrony or systemd-timesyncd runs.
var timeDaemonDirs = []string{"/run/chrony", "/run/systemd/timesync"}

// TimeSyncWaitReason returns a condition while a new cluster should wait for time synchronisation. K3s uses the current
// time as the start of the cluster CA's validity. If the clock is ahead and is corrected later, clients reject the
// certificates as not yet valid.
func TimeSyncWaitReason(waited time.Duration) condition.Condition {
	return timeSyncWaitReason("", isClockSynchronised(), waited)
}

func timeSyncWaitReason(root string, synchronised bool, waited time.Duration) condition.Condition {
	hasDaemon := slices.ContainsFunc(timeDaemonDirs, func(dir string) bool {
		_, err := os.Stat(root + dir)
		return err == nil
	})
	if !hasDaemon || synchronised || waited >= timeSyncTimeout {
		return condition.Condition{}
	}
	return condition.TypeNodeStarting.Pending("K3s will create the cluster when the clock is synchronised, or after {timeout}.",
		"timeout", timeSyncTimeout)
}

// isClockSynchronised reports whether a time daemon has given the kernel an error estimate, as timedatectl does.
func isClockSynchronised() bool {
	const unknownError = 16_000_000 // microseconds
	var clock unix.Timex
	_, err := unix.Adjtimex(&clock)
	return err == nil && clock.Maxerror < unknownError
}
