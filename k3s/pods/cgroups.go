package pods

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
)

const (
	cgroupRoot = "/sys/fs/cgroup"
	// podCgroup is the parent cgroup of all pods, and podSlice its name with the systemd cgroup driver.
	podCgroup, podSlice = "kubepods", "kubepods.slice"
	// sliceTimeout limits how long systemd may take to stop podSlice.
	sliceTimeout = 20 * time.Second
)

// removeCgroups removes the cgroups of terminated pods. It keeps those with processes, because another Kubernetes on
// this machine would use the same names.
func removeCgroups(ctx context.Context, root string) error {
	// cgroup v1 has one hierarchy per controller; v2 has a single one.
	var roots []string
	for _, pattern := range []string{"/" + podSlice, "/*/" + podSlice, "/" + podCgroup, "/*/" + podCgroup} {
		found, err := filepath.Glob(root + cgroupRoot + pattern)
		if err != nil {
			return err
		}
		roots = append(roots, found...)
	}
	isSlice := func(path string) bool { return filepath.Base(path) == podSlice }
	if slices.ContainsFunc(roots, isSlice) && !slices.ContainsFunc(roots, hasProcesses) { // stopping the slice would kill them
		ctx, cancel := context.WithTimeout(ctx, sliceTimeout)
		defer cancel()
		// Otherwise systemd would still consider the slice active. Without systemd, the call fails harmlessly.
		_, _ = host.Systemctl(ctx, "stop", podSlice)
	}
	for _, top := range roots {
		var groups []string
		err := filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.IsDir() {
				groups = append(groups, path)
			}
			if errors.Is(err, fs.ErrNotExist) {
				return nil // removed concurrently
			}
			return err
		})
		if err != nil {
			return err
		}
		for _, group := range slices.Backward(groups) { // innermost first
			err := unix.Rmdir(group)
			inUse := errors.Is(err, unix.EBUSY) || errors.Is(err, unix.ENOTEMPTY)
			if err != nil && !inUse && !errors.Is(err, unix.ENOENT) {
				return &fs.PathError{Op: "remove control group", Path: group, Err: err}
			}
		}
	}
	return nil
}

// hasProcesses reports whether a cgroup or its descendants contain a process. It returns true on errors.
func hasProcesses(top string) bool {
	return filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Name() != "cgroup.procs" {
			return err
		}
		processes, err := os.ReadFile(path)
		if len(processes) > 0 {
			err = fs.ErrExist
		}
		return err
	}) != nil
}
