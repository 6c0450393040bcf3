package lab

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/process"
)

const cgroupRoot = "/sys/fs/cgroup"

// initCgroup is the child of a node's cgroup that holds its PID 1. In cgroup v2, a group that delegates controllers
// cannot contain processes.
const initCgroup = "init"

// hierarchy is a mounted cgroup hierarchy. Cgroup v2 has one; v1 has one for each set of controllers.
type hierarchy struct {
	mountPoint string // on the host: /sys/fs/cgroup or a subdirectory
	fsType     string // cgroup or cgroup2
	options    string // for mounting it again
}

// hierarchies returns the mounted cgroup hierarchies.
func hierarchies() ([]hierarchy, error) {
	mounts, err := host.Mounts()
	if err != nil {
		return nil, fmt.Errorf("list cgroups: %w", err)
	}
	var found []hierarchy
	for _, m := range mounts {
		if h, ok := hierarchyOf(m); ok {
			found = append(found, h)
		}
	}
	return found, nil
}

// hierarchyOf returns the cgroup hierarchy of a mount; ok is false for other kinds of mounts.
func hierarchyOf(m host.Mount) (h hierarchy, ok bool) {
	h = hierarchy{mountPoint: m.Point, fsType: m.Type}
	if h.mountPoint != cgroupRoot && filepath.Dir(h.mountPoint) != cgroupRoot {
		return hierarchy{}, false
	}
	switch h.fsType {
	case "cgroup2":
		return h, true
	case "cgroup":
	default:
		return hierarchy{}, false
	}
	var controllers []string
	for _, option := range m.SuperOptions {
		switch name, _, set := strings.Cut(option, "="); {
		case name == "name":
			controllers = append(controllers, "none", option)
		case set, slices.Contains([]string{"rw", "ro", "xattr", "noprefix", "clone_children"}, name):
		default:
			controllers = append(controllers, name)
		}
	}
	h.options = strings.Join(controllers, ",")
	return h, true
}

// cgroupName returns the name of a node's cgroup in every hierarchy. It is derived from the lab's directory, so that
// [Lab.Down] can find the groups even if the state is lost.
func cgroupName(dir, node string) string {
	sum := sha256.Sum256([]byte(dir))
	return fmt.Sprintf("muster-lab-%x-%s", sum[:4], node)
}

// enterCgroups moves this process, a node's PID 1, into the node's own cgroups and cgroup namespace, and re-executes it
// in the given role. Without this isolation, kubelets would remove each other's pods, because a kubelet kills every
// unknown group under /kubepods. It returns only on failure.
func enterCgroups(role, dir, node string) error {
	trees, err := hierarchies()
	if err != nil {
		return err
	}
	groups := make([]string, len(trees))
	for i, h := range trees {
		groups[i] = filepath.Join(h.mountPoint, cgroupName(dir, node))
		if h.fsType == "cgroup2" {
			delegateControllers(h.mountPoint)
		}
		if err := h.enter(groups[i]); err != nil {
			return fmt.Errorf("set up the node's cgroups: %w (the lab needs write access to %s)", err, cgroupRoot)
		}
	}
	// Namespaces are per thread, and only the calling thread survives exec.
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWCGROUP); err != nil {
		return fmt.Errorf("set up the node's cgroups: %w", err)
	}
	for i, h := range trees {
		if h.fsType != "cgroup2" {
			continue
		}
		if err := h.enter(filepath.Join(groups[i], initCgroup)); err != nil {
			return fmt.Errorf("set up the node's cgroups: %w", err)
		}
		delegateControllers(groups[i]) // possible only once the group is empty
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	return syscall.Exec(self, []string{os.Args[0], process.InternalCommand, InitCommand, role, dir, node}, os.Environ())
}

// enter creates the group if necessary and moves this process into it.
func (h hierarchy) enter(group string) error {
	if err := os.Mkdir(group, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	// A new v1 cpuset group has no CPUs or memory nodes, and rejects processes until it does.
	for _, name := range []string{"cpuset.cpus", "cpuset.mems"} {
		parents, err := os.ReadFile(filepath.Join(filepath.Dir(group), name))
		if h.fsType == "cgroup2" || errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err == nil {
			err = os.WriteFile(filepath.Join(group, name), parents, 0)
		}
		if err != nil {
			return err
		}
	}
	return os.WriteFile(filepath.Join(group, "cgroup.procs"), []byte("0"), 0)
}

// delegateControllers enables all of a group's controllers for its children. Errors are ignored: if the host refuses a
// controller, the nodes run without it, and the kubelet reports an error if it needs that controller.
func delegateControllers(group string) {
	all, err := os.ReadFile(filepath.Join(group, "cgroup.controllers"))
	if err != nil {
		return
	}
	for controller := range strings.FieldsSeq(string(all)) {
		_ = os.WriteFile(filepath.Join(group, "cgroup.subtree_control"), []byte("+"+controller), 0)
	}
}

// evacuateRootCgroup moves all processes from the root cgroup into a child group when the lab runs in a container on
// cgroup v2. A container's root is an ordinary group to the kernel, so it cannot both contain processes and delegate
// controllers.
func evacuateRootCgroup(ctx context.Context, root string) error {
	if _, err := os.Stat(filepath.Join(root, "cgroup.type")); err != nil {
		return nil // v1, or the real root cgroup
	}
	// A process that forks before it is moved leaves its child behind, and one child prevents all delegation.
	const maxPasses = 50
	for pass := 0; ; pass++ {
		raw, err := os.ReadFile(filepath.Join(root, "cgroup.procs"))
		// A process in another PID namespace is listed as 0. Writing that would move this process.
		pids := slices.DeleteFunc(strings.Fields(string(raw)), func(pid string) bool { return pid == "0" })
		if err != nil || len(pids) == 0 {
			return err
		}
		if pass == maxPasses {
			return fmt.Errorf("the processes %v remain in %s, so it cannot delegate controllers. Stop them and try again", pids, root)
		}
		if err := moveProcesses(pids, filepath.Join(root, initCgroup)); err != nil {
			return fmt.Errorf("move processes out of the root cgroup: %w", err)
		}
		if err := process.Sleep(ctx, pollInterval/10); err != nil { // the kernel does not move a process that is exiting
			return err
		}
	}
}

// moveProcesses moves processes into a cgroup, which it creates if necessary.
func moveProcesses(pids []string, to string) error {
	if err := os.MkdirAll(to, 0o755); err != nil {
		return err
	}
	for _, pid := range pids {
		if err := os.WriteFile(filepath.Join(to, "cgroup.procs"), []byte(pid), 0); err != nil && !errors.Is(err, unix.ESRCH) {
			return err
		}
	}
	return nil
}

// masterCPUWeight is the CPU weight of a master's cgroup, in the units of cgroup v2, where 100 is the default. Real
// masters have their own cores, whereas all of a lab's nodes share the host's.
const masterCPUWeight = 1000

// Prioritize gives a node a master's share of the host's CPU, until the lab is taken down. [Lab.WaitUntil] does so for
// each master that it sees. Without a CPU controller, it does nothing.
func (l *Lab) Prioritize(name string) error {
	trees, err := hierarchies()
	if err != nil {
		return err
	}
	for _, h := range trees {
		file, weight := "cpu.shares", masterCPUWeight*1024/100
		if h.fsType == "cgroup2" {
			file, weight = "cpu.weight", masterCPUWeight
		}
		path := filepath.Join(h.mountPoint, cgroupName(l.dir, name), file)
		if _, err := os.Stat(path); err != nil {
			continue
		}
		if err := os.WriteFile(path, []byte(strconv.Itoa(weight)), 0); err != nil {
			return fmt.Errorf("set the CPU weight of %s: %w", name, err)
		}
	}
	return nil
}

// mountCgroups mounts a node's own cgroups at the usual location. A cgroup mount is rooted at the caller's cgroup
// namespace.
func mountCgroups(root string) error {
	trees, err := hierarchies()
	if err != nil || len(trees) == 0 {
		return err
	}
	if h := trees[0]; h.mountPoint == cgroupRoot {
		return mount(h.fsType, root+cgroupRoot, h.fsType, 0, h.options)
	}
	if err := mount("tmpfs", root+cgroupRoot, "tmpfs", 0, "mode=755"); err != nil {
		return err
	}
	for _, h := range trees {
		if err := os.Mkdir(root+h.mountPoint, 0o755); err != nil {
			return err
		}
		if err := mount(h.fsType, root+h.mountPoint, h.fsType, 0, h.options); err != nil {
			return err
		}
	}
	// Controllers that share a hierarchy also have symlinks: cpu -> cpu,cpuacct.
	entries, err := os.ReadDir(cgroupRoot)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if target, err := os.Readlink(filepath.Join(cgroupRoot, entry.Name())); err == nil {
			if err := os.Symlink(target, filepath.Join(root+cgroupRoot, entry.Name())); err != nil {
				return err
			}
		}
	}
	return nil
}

// removeCgroups removes the cgroups of a node whose processes have exited. If node is "*", it does so for all nodes of
// the lab in dir.
func removeCgroups(ctx context.Context, dir, node string) error {
	trees, err := hierarchies()
	if err != nil {
		return err
	}
	for _, h := range trees {
		groups, _ := filepath.Glob(filepath.Join(h.mountPoint, cgroupName(dir, node))) // the pattern is constant
		for _, group := range groups {
			if err := removeCgroupTree(ctx, group); err != nil {
				return fmt.Errorf("remove cgroup: %w", err)
			}
		}
	}
	return nil
}

// removeCgroupTree removes a cgroup and its descendants, deepest first. A group stays busy briefly after its last
// process exits.
func removeCgroupTree(ctx context.Context, group string) error {
	var below []string
	_ = filepath.WalkDir(group, func(path string, entry fs.DirEntry, err error) error { // never fails
		if err == nil && entry.IsDir() {
			below = append(below, path)
		}
		return nil
	})
	for _, path := range slices.Backward(below) {
		for {
			err := unix.Rmdir(path)
			if err == nil || errors.Is(err, unix.ENOENT) {
				break
			}
			if !errors.Is(err, unix.EBUSY) {
				return fmt.Errorf("%s: %w", path, err)
			}
			if err := process.Sleep(ctx, pollInterval/10); err != nil {
				return fmt.Errorf("%s is still in use: %w", path, err)
			}
		}
	}
	return nil
}
