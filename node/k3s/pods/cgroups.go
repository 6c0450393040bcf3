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
	// podCgroup is the control group of all pods, podSlice the same where systemd keeps
	// them.
	podCgroup, podSlice = "kubepods", "kubepods.slice"
	// sliceTimeout is what systemd gets to end it.
	sliceTimeout = 20 * time.Second
)

// removeCgroups removes the control groups of pods that have ended. One in which
// a process lives stays: another Kubernetes on this machine uses the same names.
func removeCgroups(ctx context.Context, root string) error {
	// Version 1 has a tree for each resource, version 2 one for all.
	var roots []string
	for _, pattern := range []string{"/" + podSlice, "/*/" + podSlice, "/" + podCgroup, "/*/" + podCgroup} {
		found, err := filepath.Glob(root + cgroupRoot + pattern)
		if err != nil {
			return err
		}
		roots = append(roots, found...)
	}
	isSlice := func(path string) bool { return filepath.Base(path) == podSlice }
	if slices.ContainsFunc(roots, isSlice) && !slices.ContainsFunc(roots, hasProcesses) { // systemd would end them
		ctx, cancel := context.WithTimeout(ctx, sliceTimeout)
		defer cancel()
		// Else systemd would hold it for one that is there. Without systemd nothing does.
		_, _ = host.Systemctl(ctx, "stop", podSlice)
	}
	for _, top := range roots {
		var groups []string
		err := filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.IsDir() {
				groups = append(groups, path)
			}
			if errors.Is(err, fs.ErrNotExist) {
				return nil // it went meanwhile
			}
			return err
		})
		if err != nil {
			return err
		}
		for _, group := range slices.Backward(groups) { // the innermost first
			err := unix.Rmdir(group)
			inUse := errors.Is(err, unix.EBUSY) || errors.Is(err, unix.ENOTEMPTY)
			if err != nil && !inUse && !errors.Is(err, unix.ENOENT) {
				return &fs.PathError{Op: "remove control group", Path: group, Err: err}
			}
		}
	}
	return nil
}

// hasProcesses tells whether a process lives in a control group or below it, or may.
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
