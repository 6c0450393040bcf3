package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// processID identifies a process. A PID alone can be reused; together with the start time it cannot.
type processID struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // clock ticks since boot: field 22 of proc(5) stat
}

// processIDOf identifies the process that currently has pid.
func processIDOf(pid int) (processID, error) {
	start, _, err := readStat(pid)
	if err != nil {
		return processID{}, fmt.Errorf("process %d: %w", pid, err)
	}
	return processID{PID: pid, Start: start}, nil
}

// isAlive reports whether p is running. A zombie is not alive, because it holds no namespaces, files or ports.
func (p processID) isAlive() bool {
	if p.PID == 0 {
		return false
	}
	start, exited, err := readStat(p.PID)
	return err == nil && start == p.Start && !exited
}

// open returns a pidfd for p, or os.ErrProcessDone if it has exited.
func (p processID) open() (int, error) {
	if p.PID == 0 {
		return -1, os.ErrProcessDone
	}
	fd, err := unix.PidfdOpen(p.PID, 0)
	if errors.Is(err, unix.ESRCH) {
		return -1, os.ErrProcessDone
	}
	if err != nil {
		return -1, fmt.Errorf("process %d: pidfd_open: %w", p.PID, err)
	}
	// Compare the start time only after the pidfd has pinned the process.
	if start, _, err := readStat(p.PID); err != nil || start != p.Start {
		_ = unix.Close(fd) // nothing was written through it
		return -1, os.ErrProcessDone
	}
	return fd, nil
}

// kill sends SIGKILL to p and waits for it to exit. For a node's PID 1, that means all processes in the node have
// exited. It is not an error if p has already exited.
func (p processID) kill(ctx context.Context) error {
	fd, err := p.open()
	if errors.Is(err, os.ErrProcessDone) {
		return nil
	}
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("kill process %d: %w", p.PID, err)
	}
	for {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 100)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("wait for process %d: %w", p.PID, err)
		}
		if n > 0 {
			break
		}
		if ctx.Err() != nil {
			return fmt.Errorf("wait for process %d to exit: %w", p.PID, context.Cause(ctx))
		}
	}
	// Reap p if it is a child. Otherwise this fails with ECHILD, and its parent or the host's init reaps it.
	_, _ = unix.Wait4(p.PID, nil, unix.WNOHANG, nil)
	return nil
}

// readStat returns a process's start time from /proc/PID/stat, and whether all of its threads have exited.
func readStat(pid int) (start uint64, exited bool, err error) {
	process, err := procfs.NewProc(pid)
	if err != nil {
		return 0, false, err
	}
	stat, err := process.Stat()
	if err != nil {
		return 0, false, err
	}
	// The state is that of the main thread, which is also a zombie while another thread calls exec.
	mainExited := stat.State == "Z" || stat.State == "X"
	return stat.Starttime, mainExited && stat.NumThreads == 1, nil
}

// labProcesses finds the processes of the lab in dir by their arguments, as a fallback for lab.json.
func labProcesses(dir string) ([]processID, error) {
	return findProcesses(func(p processID) bool {
		line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p.PID)) // it may have exited
		args := strings.Split(strings.TrimSuffix(string(line), "\x00"), "\x00")
		return len(args) == 6 && args[2] == InitCommand && args[4] == dir
	})
}

// processesInNetNS finds the processes in the network namespace of holder, except this one.
func processesInNetNS(holder processID) ([]processID, error) {
	space, _ := os.Readlink(netNSPath(holder))
	if space == "" || !holder.isAlive() { // checked afterwards, because the PID may have been reused
		return nil, nil
	}
	return findProcesses(func(p processID) bool {
		other, _ := os.Readlink(netNSPath(p)) // it may have exited
		return other == space && p.PID != os.Getpid()
	})
}

func findProcesses(match func(processID) bool) ([]processID, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}
	var found []processID
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if p, err := processIDOf(pid); err == nil && match(p) { // an error means that it has exited
			found = append(found, p)
		}
	}
	return found, nil
}

// hostPID translates a PID in the node whose PID 1 is init to a host PID. It returns 0 if there is no such process.
func hostPID(init processID, inside int) int {
	space, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", init.PID))
	if err != nil {
		return 0
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return 0
	}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if other, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", pid)); err != nil || other != space {
			continue
		}
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			continue
		}
		for line := range strings.Lines(string(status)) {
			rest, ok := strings.CutPrefix(line, "NSpid:")
			if !ok {
				continue
			}
			pids := strings.Fields(rest)
			if len(pids) > 0 && pids[len(pids)-1] == strconv.Itoa(inside) {
				return pid
			}
		}
	}
	return 0
}

// pollInterval is the interval for conditions that must be polled, such as another process's lock or an agent's status.
const pollInterval = 100 * time.Millisecond
