package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
)

// A node must be able to reboot itself, because there might be no lab command running at the time. Its PID 1 kills all
// other processes, leaves the namespaces of the current boot and re-executes itself. The PID is unchanged, so the lab
// can still find the node.

// restartSignal makes PID 1 reboot the node.
const restartSignal = syscall.SIGINT

// agentSignal makes PID 1 restart only the agent.
const agentSignal = syscall.SIGUSR1

const (
	// commandGracePeriod lets commands running in the node finish. One of them may have requested the reboot.
	commandGracePeriod = 2 * time.Second
	// terminationGracePeriod is the time between SIGTERM and SIGKILL.
	terminationGracePeriod = 5 * time.Second
	// deadAgentTimeout is how long the agent may be down while the image has not passed its health check. A real
	// machine allows much longer.
	deadAgentTimeout = 2 * time.Second
)

// armWatchdog reboots the node if the agent stays down before the image has passed its health check, like the health
// timer of a real machine. Otherwise the broken image would go undetected. The caller must hold s.mu.
func (s *supervisor) armWatchdog() {
	if !s.task.boot.isOnTrial() {
		return
	}
	time.AfterFunc(deadAgentTimeout, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.agentPID == 0 {
			fmt.Fprintln(s.log, "lab: the agent is not running and the image has not passed its health check; "+
				"rebooting the node")
			_ = unix.Kill(os.Getpid(), restartSignal) // signalling this process cannot fail
		}
	})
}

// restart reboots the node. It returns only on failure, which leaves the node powered off.
func (s *supervisor) restart() error {
	fmt.Fprintln(s.log, "lab: rebooting the node")
	if err := s.killAll(); err != nil {
		return fmt.Errorf("restart: %w", err)
	}
	if err := removeChildCgroups(); err != nil {
		return fmt.Errorf("restart: %w", err)
	}
	// Namespaces are per thread, and only the calling thread survives exec.
	runtime.LockOSThread()
	if err := resetNetwork(); err != nil {
		return fmt.Errorf("restart: %w", err)
	}
	err := unix.Unshare(unix.CLONE_FS)
	if err == nil {
		err = unix.Setns(mountsFD, unix.CLONE_NEWNS)
	}
	if err == nil {
		err = unix.Unshare(unix.CLONE_NEWNS)
	}
	if err == nil {
		_, err = unix.FcntlInt(mountsFD, unix.F_SETFD, 0) // the next boot needs it
	}
	if err != nil {
		return fmt.Errorf("restart: leave the mount namespace: %w", err)
	}
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("restart: %w", err)
	}
	lab, name := filepath.Dir(filepath.Dir(s.task.Dir)), filepath.Base(s.task.Dir)
	args := []string{os.Args[0], process.InternalCommand, InitCommand, roleRestartedNode, lab, name}
	return syscall.Exec(self, args, os.Environ())
}

// initAfterRestart runs PID 1 after a reboot. It builds its task from the lab's state, as at power-on.
func initAfterRestart(dir, name string) error {
	l := &Lab{dir: dir}
	s, n, err := l.findNode(name)
	if err != nil {
		return err
	}
	task := l.task(s, n)
	task.restarted = true
	run, err := initNode(task)
	if err != nil {
		return fmt.Errorf("restart %s: %w", name, err)
	}
	return run()
}

// killAll terminates every other process in the node.
func (s *supervisor) killAll() error {
	graceCtx, cancel := context.WithTimeout(context.Background(), commandGracePeriod)
	defer cancel()
	for hasExecProcess() && process.Sleep(graceCtx, pollInterval/10) == nil {
		s.reap()
	}
	for _, phase := range []struct {
		signal unix.Signal
		within time.Duration
	}{{unix.SIGTERM, terminationGracePeriod}, {unix.SIGKILL, diskBusyTimeout}} {
		ctx, cancel := context.WithTimeout(context.Background(), phase.within)
		defer cancel()
		// From PID 1, -1 means every other process in the node.
		for err := unix.Kill(-1, phase.signal); !errors.Is(err, unix.ESRCH); err = unix.Kill(-1, 0) {
			s.reap()
			if process.Sleep(ctx, pollInterval/10) != nil {
				break
			}
		}
		if ctx.Err() == nil {
			return nil
		}
	}
	return errors.New("some processes did not exit")
}

// hasExecProcess reports whether a command started from outside, as by [Lab.Exec], is running in the node. Such a
// process has no parent in the node's PID namespace.
func hasExecProcess() bool {
	stats, _ := filepath.Glob("/proc/[0-9]*/stat") // the pattern is constant
	return slices.ContainsFunc(stats, func(path string) bool {
		raw, _ := os.ReadFile(path) // it may have exited
		_, after, _ := strings.Cut(string(raw), ") ")
		f := strings.Fields(after)
		return len(f) > 1 && f[1] == "0" && path != "/proc/1/stat"
	})
}

// removeChildCgroups removes the cgroups that the node created under its own.
func removeChildCgroups() error {
	ctx, cancel := context.WithTimeout(context.Background(), terminationGracePeriod)
	defer cancel()
	trees, err := hierarchies()
	if err != nil {
		return err
	}
	for _, h := range trees {
		entries, err := os.ReadDir(h.mountPoint)
		if err != nil {
			return err
		}
		for _, entry := range entries {
			if !entry.IsDir() || entry.Name() == initCgroup {
				continue
			}
			if err := removeCgroupTree(ctx, filepath.Join(h.mountPoint, entry.Name())); err != nil {
				return fmt.Errorf("remove cgroup: %w", err)
			}
		}
	}
	return nil
}

// resetNetwork moves this thread and the node's link to a new network namespace. That discards all other interfaces,
// and all addresses, routes and firewall rules.
func resetNetwork() error {
	old, err := netns.Get()
	if err != nil {
		return fmt.Errorf("reset the network: %w", err)
	}
	defer old.Close()
	cable, err := netlink.LinkByName(nodeLink)
	if err != nil {
		return fmt.Errorf("reset the network: find %s: %w", nodeLink, err)
	}
	renewed, err := netns.New()
	if err != nil {
		return fmt.Errorf("reset the network: %w", err)
	}
	defer renewed.Close()
	err = netns.Set(old)
	if err == nil {
		err = netlink.LinkSetNsFd(cable, int(renewed))
	}
	if err == nil {
		err = netns.Set(renewed)
	}
	if err != nil {
		return fmt.Errorf("reset the network: %w", err)
	}
	return nil
}
