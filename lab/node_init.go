package lab

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	roleNode = "node"
	// roleCgroupNode is a node's PID 1 after it has entered its own cgroups.
	roleCgroupNode = "grouped-node"
	// roleRestartedNode is the same PID 1 after the node has rebooted itself.
	roleRestartedNode = "restarted-node"
	nodeLink          = "eth0"
	// nodePath is the PATH of everything that runs in a node.
	nodePath  = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	agentPath = "/usr/local/bin/muster"
)

// nodeTask configures a node's PID 1.
type nodeTask struct {
	Dir        string            `json:"dir"`  // the node's directory, on the host
	Log        string            `json:"log"`  // the agent's log, on the host
	Addr       netip.Addr        `json:"addr"` // on the switch
	Subnet     int               `json:"subnet"`
	NoDHCP     bool              `json:"no_dhcp"`
	LANAddr    netip.Addr        `json:"lan_addr"` // valid if eth0 is connected to a router
	Hostname   string            `json:"hostname"`
	HardwareID string            `json:"hardware_id"`
	Binary     string            `json:"binary"`
	K3s        string            `json:"k3s"`
	Binds      map[string]string `json:"binds"`
	Env        []string          `json:"env"`

	restarted bool      // the node rebooted itself, so PID 1 must start the agent
	boot      *bootInfo // nil if the node has no disk
}

// nodeEnviron returns the environment of the agent and of commands run in the node.
func nodeEnviron(hardwareID string, extra []string) []string {
	return append([]string{
		"PATH=" + nodePath, "HOME=/root", "USER=root", "LANG=C.UTF-8", "SHELL=/bin/sh",
		"MUSTER_HARDWARE_ID=" + hardwareID,
	}, extra...)
}

// initNode sets up the process as a node's PID 1: hostname, network, file systems and control socket. The returned
// function serves until the node is powered off.
func initNode(task *nodeTask) (func() error, error) {
	if os.Getpid() != 1 {
		return nil, errors.New("not PID 1 of a new PID namespace")
	}
	unix.CloseOnExec(mountsFD) // do not leak it to other processes in the node
	if err := unix.Sethostname([]byte(task.Hostname)); err != nil {
		return nil, fmt.Errorf("set hostname: %w", err)
	}
	if err := setUpLink(task); err != nil {
		return nil, err
	}
	// Open the socket and the log now, because the lab's directory is not visible after pivot_root.
	if err := os.Chdir(task.Dir); err != nil {
		return nil, err
	}
	if err := os.Remove(controlSocket); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	control, err := net.Listen("unix", controlSocket) // the absolute path may exceed the socket path limit
	if err != nil {
		return nil, err
	}
	log, err := os.OpenFile(task.Log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the agent's log: %w", err)
	}
	if err := buildRoot(task); err != nil {
		fmt.Fprintf(log, "lab: %v\n", err) // after a reboot, no command waits for the error
		return nil, err
	}
	if task.boot != nil {
		fmt.Fprintf(log, "lab: booting from %s, image %.12s\n", task.boot.slot, task.boot.image)
	}
	s := &supervisor{task: task, log: log}
	return func() error { return s.serve(control) }, nil
}

func setUpLink(task *nodeTask) error {
	address, mask, gateway := task.Addr, subnetPrefixLen, subnetAddr(task.Subnet, switchHost)
	if task.LANAddr.IsValid() {
		address, mask, gateway = task.LANAddr, natPrefixLen, natRouterAddr
	}
	h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("netlink: %w", err)
	}
	defer h.Close()
	if err := linkUp(h, "lo"); err != nil {
		return err
	}
	link, err := h.LinkByName(nodeLink)
	if err != nil {
		return fmt.Errorf("find %s: %w", nodeLink, err)
	}
	if task.NoDHCP {
		return linkUp(h, nodeLink)
	}
	if err := addAddr(h, link, address, mask); err != nil {
		return err
	}
	if err := linkUp(h, nodeLink); err != nil {
		return err
	}
	// The default route also carries multicast; without one, sending to a group fails.
	if err := h.RouteReplace(&netlink.Route{LinkIndex: link.Attrs().Index, Gw: gateway.AsSlice()}); err != nil {
		return fmt.Errorf("add the default route: %w", err)
	}
	return nil
}

// supervisor is the main loop of PID 1. It starts the agent on request and reaps children.
type supervisor struct {
	task *nodeTask
	log  *os.File

	mu         sync.Mutex
	agentPID   int // PID in the node; 0 if not running
	started    time.Time
	exitStatus string // of the previous agent process
}

func (s *supervisor) serve(control net.Listener) error {
	signals := make(chan os.Signal, 16)
	// Catch the signals instead of ignoring them, because the agent would inherit SIG_IGN.
	signal.Notify(signals, syscall.SIGCHLD, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGINT, syscall.SIGPIPE, agentSignal)
	served := make(chan struct{})
	go func() {
		defer close(served)
		s.serveControl(control)
	}()
	wanted, restart := s.task.restarted, false // wanted: start the agent once none is running
	s.startIfWanted(&wanted)
	for sig := range signals {
		if restart = sig == restartSignal; restart || sig == syscall.SIGTERM {
			break
		}
		if sig == agentSignal {
			wanted = true
			_, _ = s.handle(request{Op: opSignalAgent, Signal: int(syscall.SIGTERM)}) // it may not be running
		}
		s.reap()
		s.startIfWanted(&wanted)
	}
	err := control.Close()
	<-served
	if restart {
		return errors.Join(err, s.restart())
	}
	return errors.Join(err, s.killAll())
}

// startIfWanted starts the agent if *wanted is set and none is running, and then clears *wanted.
func (s *supervisor) startIfWanted(wanted *bool) {
	s.mu.Lock()
	running := s.agentPID != 0
	s.mu.Unlock()
	if !*wanted || running {
		return
	}
	*wanted = false
	if err := s.start(); err != nil {
		fmt.Fprintf(s.log, "lab: %v\n", err)
	}
}

// reap collects all exited children: the agent and orphaned processes.
func (s *supervisor) reap() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, unix.WNOHANG, nil)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil || pid <= 0 {
			return
		}
		if pid != s.agentPID {
			continue
		}
		s.agentPID = 0
		s.exitStatus = fmt.Sprintf("exit status %d", status.ExitStatus())
		if status.Signaled() {
			s.exitStatus = "signal " + unix.SignalName(status.Signal())
		}
		fmt.Fprintf(s.log, "lab: the agent exited: %s\n", s.exitStatus)
		s.armWatchdog()
	}
}

// start starts the agent unless it is running. The lock is held from before the fork until the PID is recorded, so that
// reap cannot miss an agent that exits immediately.
func (s *supervisor) start() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.agentPID != 0 {
		return nil
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		return err
	}
	defer null.Close()
	pid, err := syscall.ForkExec(agentPath, []string{"muster", "agent"}, &syscall.ProcAttr{
		Dir:   "/",
		Env:   nodeEnviron(s.task.HardwareID, s.task.Env),
		Files: []uintptr{null.Fd(), s.log.Fd(), s.log.Fd()},
		Sys:   &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		s.armWatchdog()
		return fmt.Errorf("start the agent: %w", err)
	}
	s.agentPID, s.started, s.exitStatus = pid, time.Now(), ""
	return nil
}

// handle executes a control request.
func (s *supervisor) handle(r request) (response, error) {
	switch r.Op {
	case opStart:
		if err := s.start(); err != nil {
			return response{}, err
		}
	case opSignalAgent:
		s.mu.Lock()
		agent := s.agentPID
		var err error
		if agent != 0 {
			err = unix.Kill(agent, unix.Signal(r.Signal)) // the PID cannot be reused, because reap needs the lock
		}
		s.mu.Unlock()
		if agent == 0 {
			return response{}, errors.New("the agent is not running")
		}
		if err != nil {
			return response{}, fmt.Errorf("signal the agent: %w", err)
		}
	case opSignalAll:
		// From PID 1, -1 means every other process in the node.
		if err := unix.Kill(-1, unix.Signal(r.Signal)); err != nil && !errors.Is(err, unix.ESRCH) {
			return response{}, fmt.Errorf("signal the node: %w", err)
		}
	case opStatus:
	default:
		return response{}, fmt.Errorf("unknown request %q", r.Op)
	}
	hostname, err := os.Hostname()
	s.mu.Lock()
	defer s.mu.Unlock()
	return response{Agent: s.agentPID, Started: s.started, ExitStatus: s.exitStatus, Hostname: hostname}, err
}

// persistentDirs are the directories that survive a power cut, each with its name in the node's directory and its mount
// point in the node.
var persistentDirs = []struct{ name, target string }{
	{"oem", "/oem"},
	{"usr-local", "/usr/local"},
	{"etc-rancher", "/etc/rancher"},
	{"var-lib-rancher", "/var/lib/rancher"},
	{"var-lib-kubelet", "/var/lib/kubelet"},
	{"var-lib-cni", "/var/lib/cni"}, // or pods would get each other's addresses after a reboot
	{"var-log", "/var/log"},
	{"etc-cni", "/etc/cni"},
	{"opt-cni", "/opt/cni"},
}

// makeNodeDir creates a node's persistent directories, keeping any existing contents.
func makeNodeDir(dir string) error {
	names := []string{"root", "usr-local/bin"}
	for _, d := range persistentDirs {
		names = append(names, d.name)
	}
	for _, d := range names {
		if err := os.MkdirAll(filepath.Join(dir, d), 0o755); err != nil {
			return fmt.Errorf("create node directory: %w", err)
		}
	}
	return nil
}
