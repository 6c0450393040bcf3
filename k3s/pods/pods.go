// Package pods kills K3s's pods on this machine and removes their kernel state: processes, mounts, network namespaces,
// interfaces, routes, addresses, cgroups and firewall rules.
//
// K3s leaves pods running when it stops, so that they survive its restart. They must not survive a change of cluster:
// the next cluster assigns other addresses, and stale state would send packets to the former one. Other container
// engines use some of the same names; their state is left alone.
package pods

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/k3s/upstream"
)

// KubeletDir is the kubelet's directory, which holds the pods' ephemeral volumes.
const KubeletDir = "/var/lib/kubelet"

// podMountDirs hold the pods' mounts. Volumes are bind-mounted there, and a wipe must not delete through them.
var podMountDirs = []string{upstream.RunDir, KubeletDir}

// Machine is the host on which the pods ran.
type Machine struct {
	// Root is prepended to host paths. It is empty except in tests. If it is set, interfaces and firewall rules are
	// left alone, because they are global.
	Root string
	// BinariesDir is the directory into which K3s unpacks its binaries, including the containerd shims.
	BinariesDir string
	// SysctlBackup is the file that stores the sysctl values from before K3s started. Like K3s's changes, it lasts
	// until the next reboot.
	SysctlBackup string
}

// KillAll kills the processes that K3s leaves running and removes their kernel state. K3s must be stopped, or it
// restarts them.
func (m Machine) KillAll(ctx context.Context, log *slog.Logger) error {
	pids, err := m.shimTrees()
	if err != nil {
		return fmt.Errorf("stop pods: %w", err)
	}
	if len(pids) > 0 {
		log.Info("stopping pods", "processes", len(pids))
	}
	for _, pid := range pids {
		if err := kill(ctx, pid); err != nil {
			return fmt.Errorf("stop pods: %w", err)
		}
	}
	err = unmountPods(m.Root)
	if err == nil {
		err = removeNamespaces(m.Root)
	}
	if err == nil && m.Root == "" { // interfaces are global
		err = errors.Join(removeLinks(), removeRoutes(m.Root))
	}
	if err != nil {
		return fmt.Errorf("stop pods: %w", err)
	}
	// The remaining state does little harm, so a failure must not keep the node from leaving.
	err = errors.Join(removeCgroups(ctx, m.Root), removeShimState(m.Root))
	if m.Root == "" {
		err = errors.Join(err, m.removeRules(ctx), removeIPSets())
	}
	if err != nil {
		log.Warn("cannot remove all kernel state of the previous cluster; it remains until the next reboot",
			"error", err)
	}
	return nil
}

// shimTrees returns K3s's containerd shims and their descendants. Parents come first, so that they cannot restart a
// child.
func (m Machine) shimTrees() ([]int, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}
	children := map[int][]int{}
	var found []int
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if parent, err := parentOf(pid); err == nil {
			children[parent] = append(children[parent], pid)
		}
		// /var/lib/rancher/k3s/data/HASH/bin/containerd-shim-runc-v2
		exe, err := os.Readlink(filepath.Join("/proc", entry.Name(), "exe"))
		if err == nil && strings.HasPrefix(exe, m.Root+m.BinariesDir+"/") &&
			strings.HasPrefix(filepath.Base(exe), "containerd-shim") {
			found = append(found, pid)
		}
	}
	seen := map[int]bool{}
	var all []int
	for len(found) > 0 {
		pid := found[0]
		found = found[1:]
		if seen[pid] || pid == os.Getpid() {
			continue
		}
		seen[pid] = true
		all = append(all, pid)
		found = append(found, children[pid]...)
	}
	return all, nil
}

func parentOf(pid int) (int, error) {
	text, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
	if err != nil {
		return 0, err
	}
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	if len(fields) < 2 {
		return 0, fmt.Errorf("/proc/%d/stat has %d fields", pid, len(fields))
	}
	return strconv.Atoi(fields[1])
}

// killTimeout limits the wait for a killed process. One that is blocked on a lost disk or network file system never
// exits.
const killTimeout = 30 * time.Second

// kill sends SIGKILL to a process and waits for it to exit.
func kill(ctx context.Context, pid int) error {
	ctx, cancel := context.WithTimeoutCause(ctx, killTimeout, errors.New("the process did not exit after SIGKILL "+
		"and may be blocked on a lost disk or network share; run `muster node reboot`"))
	defer cancel()
	return signalAndWait(ctx, pid, unix.SIGKILL)
}

func signalAndWait(ctx context.Context, pid int, signal unix.Signal) error {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return nil // already exited
	}
	defer unix.Close(fd)
	if err := unix.PidfdSendSignal(fd, signal, nil, 0); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("signal process %d: %w", pid, err)
	}
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	for ctx.Err() == nil {
		n, err := unix.Poll(fds, int((100 * time.Millisecond).Milliseconds()))
		if n > 0 {
			return nil
		}
		if err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("wait for process %d: %w", pid, err)
		}
	}
	return fmt.Errorf("wait for process %d: %w", pid, context.Cause(ctx))
}

// unmountPods unmounts the pods' mounts, deepest first. Busy mounts are detached lazily.
func unmountPods(root string) error {
	targets, err := mountsBelow(root)
	if err != nil {
		return err
	}
	for _, target := range targets {
		if err := unix.Unmount(target, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil &&
			!errors.Is(err, unix.EINVAL) {
			return fmt.Errorf("unmount %s: %w", target, err)
		}
	}
	if targets, err = mountsBelow(root); err == nil && len(targets) > 0 {
		err = fmt.Errorf("%s is still mounted", targets[0]) // a wipe would delete its contents
	}
	return err
}

func mountsBelow(root string) ([]string, error) {
	table, err := host.Mounts()
	if err != nil {
		return nil, err
	}
	var targets []string
	for _, m := range table {
		for _, dir := range podMountDirs {
			// The directory itself may be a user's mount point.
			if strings.HasPrefix(m.Point, root+dir+"/") {
				targets = append(targets, m.Point)
			}
		}
	}
	slices.Reverse(targets) // later mounts are stacked on earlier ones
	return targets, nil
}
