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

// A node restarts by itself, as nobody else may be there: its PID 1 ends all other processes, leaves the
// namespaces of this boot behind, and executes its program anew. The PID stays, and by it the lab finds the node.

// restartSignal to PID 1 restarts the node.
const restartSignal = syscall.SIGINT

// agentSignal to PID 1 restarts the agent alone.
const agentSignal = syscall.SIGUSR1

const (
	// commandGracePeriod is for the commands that run in the node to end by themselves: one may have asked for the
	// restart.
	commandGracePeriod = 2 * time.Second
	// terminationGracePeriod is for the node's processes to end in order before they are killed.
	terminationGracePeriod = 5 * time.Second
	// deadAgentTimeout is how long an image on trial may be without its agent. A machine leaves it much more time.
	deadAgentTimeout = 2 * time.Second
)

// armWatchdog restarts the node if its agent has ended and its image is on trial, as a machine's health timer does:
// else nobody could tell the image from a good one. The caller has the lock.
func (s *supervisor) armWatchdog() {
	if !s.task.boot.isOnTrial() {
		return
	}
	time.AfterFunc(deadAgentTimeout, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.agentPID == 0 {
			fmt.Fprintln(s.log, "lab: the image is on trial and its agent does not run: the node restarts")
			_ = unix.Kill(os.Getpid(), restartSignal) // it is this process
		}
	})
}

// restart ends this boot and begins the next one. It returns only when it failed, and the node then has no power.
func (s *supervisor) restart() error {
	fmt.Fprintln(s.log, "lab: the node restarts")
	if err := s.killAll(); err != nil {
		return fmt.Errorf("restart: %w", err)
	}
	if err := removeChildCgroups(); err != nil {
		return fmt.Errorf("restart: %w", err)
	}
	// Namespaces belong to a thread; the program that it executes has no other.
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
		return fmt.Errorf("restart: leave the mounts: %w", err)
	}
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("restart: %w", err)
	}
	lab, name := filepath.Dir(filepath.Dir(s.task.Dir)), filepath.Base(s.task.Dir)
	return syscall.Exec(self, []string{os.Args[0], InitCommand, roleRestartedNode, lab, name}, os.Environ())
}

// initAfterRestart is PID 1 after a restart. What it is to do the lab's state says, as for a node that is switched on.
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

// killAll ends every process of the node but this one.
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
		// From PID 1, -1 is everybody in the node except PID 1.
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
	return errors.New("there are processes that do not end")
}

// hasExecProcess tells whether a command runs in the node that was started outside, as by [Lab.Exec]. Such a process
// has no parent here.
func hasExecProcess() bool {
	stats, _ := filepath.Glob("/proc/[0-9]*/stat") // the pattern is constant
	return slices.ContainsFunc(stats, func(path string) bool {
		raw, _ := os.ReadFile(path) // it may have ended
		_, after, _ := strings.Cut(string(raw), ") ")
		f := strings.Fields(after)
		return len(f) > 1 && f[1] == "0" && path != "/proc/1/stat"
	})
}

// removeChildCgroups removes the control groups that the node has made below its own.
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
				return fmt.Errorf("remove control group: %w", err)
			}
		}
	}
	return nil
}

// resetNetwork moves this thread and the node's cable to a new network namespace. With the old one go interfaces,
// addresses, routes and firewall rules.
func resetNetwork() error {
	old, err := netns.Get()
	if err != nil {
		return fmt.Errorf("renew the network: %w", err)
	}
	defer old.Close()
	cable, err := netlink.LinkByName(nodeLink)
	if err != nil {
		return fmt.Errorf("renew the network: find %s: %w", nodeLink, err)
	}
	renewed, err := netns.New()
	if err != nil {
		return fmt.Errorf("renew the network: %w", err)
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
		return fmt.Errorf("renew the network: %w", err)
	}
	return nil
}
