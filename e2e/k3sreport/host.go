package main

import (
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// inotifyLimits are those of Muster's OS image. All nodes of a lab share the host's, and Debian's 128 instances are
// too few for several real kubelets and their containers.
var inotifyLimits = map[string]int{"max_user_instances": 8192, "max_user_watches": 524288}

// prepareHost raises the host's limits until its next boot, and rejects a host on which every test would time out.
func prepareHost() error {
	var disk unix.Statfs_t
	if err := unix.Statfs(os.TempDir(), &disk); err != nil {
		return fmt.Errorf("check %s: %w", os.TempDir(), err)
	}
	if disk.Type == unix.OVERLAYFS_SUPER_MAGIC {
		return fmt.Errorf("%[1]s is on overlayfs, where containerd cannot run pods; start the container with "+
			"`--volume %[1]s`, or set TMPDIR", os.TempDir())
	}
	for name, limit := range inotifyLimits {
		if err := raiseLimit("/proc/sys/fs/inotify/"+name, limit); err != nil {
			return fmt.Errorf("raise an inotify limit, which needs root: %w", err)
		}
	}
	return nil
}

func raiseLimit(path string, limit int) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if current, err := strconv.Atoi(strings.TrimSpace(string(text))); err != nil || current >= limit {
		return err
	}
	return os.WriteFile(path, []byte(strconv.Itoa(limit)), 0)
}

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
