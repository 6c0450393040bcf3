package main

import (
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// describeResources returns the host's size, which is the first suspect when tests time out.
func describeResources() (string, error) {
	var system unix.Sysinfo_t
	if err := unix.Sysinfo(&system); err != nil {
		return "", fmt.Errorf("check the host's memory: %w", err)
	}
	var disk unix.Statfs_t
	if err := unix.Statfs(os.TempDir(), &disk); err != nil {
		return "", fmt.Errorf("check %s: %w", os.TempDir(), err)
	}
	gib := func(count uint64, unit int64) float64 { return float64(count) * float64(unit) / (1 << 30) }
	return fmt.Sprintf("%d CPUs, %.0f GiB of memory, %.0f of %.0f GiB of disk free", runtime.NumCPU(),
		gib(system.Totalram, int64(system.Unit)), gib(disk.Bavail, disk.Bsize), gib(disk.Blocks, disk.Bsize)), nil
}
