package host

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// Uptime returns the time since the kernel booted, including time spent suspended.
func Uptime() (time.Duration, error) {
	var up unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &up); err != nil {
		return 0, fmt.Errorf("read uptime: %w", err)
	}
	return time.Duration(up.Nano()), nil
}
