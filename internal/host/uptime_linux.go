package host

import (
	"fmt"
	"time"

	"github.com/prometheus/procfs"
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

// ProcessAge returns the time since a process started, to 10 ms. Changes of the wall clock do not affect it.
func ProcessAge(pid int) (time.Duration, error) {
	const tick = 10 * time.Millisecond // USER_HZ is 100 on amd64 and arm64
	process, err := procfs.NewProc(pid)
	if err != nil {
		return 0, fmt.Errorf("find process %d: %w", pid, err)
	}
	stat, err := process.Stat()
	if err != nil {
		return 0, fmt.Errorf("read the start time of process %d: %w", pid, err)
	}
	up, err := Uptime()
	return up - time.Duration(stat.Starttime)*tick, err
}
