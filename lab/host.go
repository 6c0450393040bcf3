package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/process"
)

// kernelModules are the modules that pods need, as in Muster's OS image. Each has a path that exists if it is loaded or
// built in. Without br_netfilter, a pod cannot reach a Service on its own node, such as cluster DNS.
var kernelModules = []struct{ name, path string }{
	{"br_netfilter", "proc/sys/net/bridge"},
	{"overlay", "sys/module/overlay"},
}

// inotifyLimits are those of Muster's OS image. All nodes share the host's, and Debian's 128 instances are too few for
// several kubelets and their containers.
var inotifyLimits = []struct {
	sysctl  string
	minimum int
}{
	{"fs.inotify.max_user_instances", 8192},
	{"fs.inotify.max_user_watches", 524288},
}

// The memory of a node in bytes: https://docs.k3s.io/reference/resource-profiling, plus the agent and a few pods.
const (
	masterMemory = 1700 << 20
	workerMemory = 500 << 20
)

// hostKernel is the kernel that all nodes share.
type hostKernel struct {
	root string    // the directory with proc and sys
	out  io.Writer // receives a line for each change and warning
}

// prepare loads modules and raises limits, until the host's next boot. It only warns of failures, because a lab
// without K3s needs neither.
func (k hostKernel) prepare(ctx context.Context) {
	for _, module := range kernelModules {
		if exists(k.root, module.path) {
			continue
		}
		if err := process.Run(ctx, "modprobe", module.name); err != nil {
			fmt.Fprintf(k.out, "warning: cannot load the kernel module %s: %v\n", module.name, err)
			continue
		}
		fmt.Fprintf(k.out, "Loaded the kernel module %s on this machine.\n", module.name)
	}
	for _, limit := range inotifyLimits {
		if err := k.raise(limit.sysctl, limit.minimum); err != nil {
			fmt.Fprintf(k.out, "warning: cannot raise %s to %d: %v\n", limit.sysctl, limit.minimum, err)
		}
	}
}

func (k hostKernel) raise(sysctl string, minimum int) error {
	path := filepath.Join(k.root, "proc/sys", strings.ReplaceAll(sysctl, ".", "/"))
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	current, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || current >= minimum {
		return err
	}
	if err := os.WriteFile(path, []byte(strconv.Itoa(minimum)), 0); err != nil {
		return err
	}
	fmt.Fprintf(k.out, "Raised %s from %d to %d on this machine.\n", sysctl, current, minimum)
	return nil
}

// errNoPods marks a host on which K3s would start, but its pods would not work.
var errNoPods = errors.New("this machine cannot run pods")

// checkK3s returns errNoPods if the lab in dir cannot run pods, and warns if its nodes may not fit into memory.
func (k hostKernel) checkK3s(dir string, nodes int) error {
	for _, module := range kernelModules {
		if !exists(k.root, module.path) {
			return fmt.Errorf("%w: a kernel module is missing; run `modprobe %s`, outside any container",
				errNoPods, module.name)
		}
	}
	var disk unix.Statfs_t
	if err := unix.Statfs(dir, &disk); err != nil {
		return fmt.Errorf("check the file system of %s: %w", dir, err)
	}
	if disk.Type == unix.OVERLAYFS_SUPER_MAGIC {
		return fmt.Errorf("%w: containerd cannot keep its data on overlayfs; put %s on a volume, or choose "+
			"another lab directory", errNoPods, dir)
	}
	masters := min(nodes, 3) // an estimate: the nodes have yet to elect them
	needed := uint64(masters)*masterMemory + uint64(nodes-masters)*workerMemory
	if _, available := host.Memory(k.root); available != 0 && available < needed {
		fmt.Fprintf(k.out, "warning: this lab needs about %.1f GiB of memory with a real K3s, and %.1f GiB is "+
			"available. Nodes may be slow, or be killed.\n", float64(needed)/(1<<30), float64(available)/(1<<30))
	}
	return nil
}
