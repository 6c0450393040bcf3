package vpn

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/vpn/userspace"
)

const (
	// deviceStartTimeout bounds the start of the device process, which normally takes a tenth of a second.
	deviceStartTimeout = 30 * time.Second
	// controlTimeout bounds a request to the device. A slower device is considered hung, and is replaced.
	controlTimeout = 10 * time.Second
)

// userLink is an interface served by a separate process ([userspace]), so that an agent's restart, crash or upgrade
// does not interrupt traffic. The process keeps running its original binary until the machine reboots.
type userLink struct {
	name    string
	logFile string
	log     *slog.Logger
	child   *os.Process // the last process that this agent started, if any
}

func (*userLink) mode() Mode { return ModeUser }

func (l *userLink) recreate() error {
	if err := l.stop(); err != nil {
		return err
	}
	reply, err := l.start()
	if err != nil {
		return fmt.Errorf("start user-space WireGuard for %s: %w", l.name, err)
	}
	defer reply.Close()
	_ = reply.SetReadDeadline(time.Now().Add(deviceStartTimeout)) // pipes support deadlines
	answer, err := io.ReadAll(reply)
	if string(answer) == userspace.ReplyUp {
		l.log.Info("started user-space WireGuard", "interface", l.name, "pid", l.child.Pid)
		return nil
	}
	if len(answer) > 0 {
		err = errors.New(string(answer))
	} else if err == nil {
		err = fmt.Errorf("process exited; see %s", l.logFile)
	}
	return errors.Join(fmt.Errorf("start user-space WireGuard for %s: %w", l.name, err), l.stop())
}

func (l *userLink) start() (reply *os.File, err error) {
	reply, childEnd, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer childEnd.Close()
	if l.child, err = process.StartDetached(l.logFile, childEnd, userspace.Command, l.name); err != nil {
		return nil, errors.Join(err, reply.Close())
	}
	return reply, nil
}

// stop kills the device process, even if an earlier agent started it, and waits until its port and interface are free.
func (l *userLink) stop() error {
	if l.child != nil {
		_ = l.child.Kill() // it may have exited
		_, _ = l.child.Wait()
		l.child = nil
	}
	return killDeviceProcess(l.name)
}

func killDeviceProcess(name string) error {
	pid, err := devicePID(name)
	if err != nil || pid == 0 {
		return err
	}
	process, err := unix.PidfdOpen(pid, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("kill process %d of VPN device %s: %w", pid, name, err)
	}
	defer unix.Close(process)
	if err := unix.PidfdSendSignal(process, unix.SIGKILL, nil, 0); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("kill process %d of VPN device %s: %w", pid, name, err)
	}
	for {
		_, err := unix.Poll([]unix.PollFd{{Fd: int32(process), Events: unix.POLLIN}}, -1)
		if !errors.Is(err, unix.EINTR) {
			_, _ = unix.Wait4(pid, nil, unix.WNOHANG, nil) // reap it, if it is our child
			return err
		}
	}
}

// controlSocket returns the path at which wgctrl and wg(8) expect a user-space device.
func controlSocket(name string) string { return "/var/run/wireguard/" + name + ".sock" }

// devicePID returns the PID of the process that listens on a device's control socket, or 0 if there is none.
func devicePID(name string) (pid int, err error) {
	c, err := net.Dial("unix", controlSocket(name))
	if err != nil {
		return 0, nil // no listener; the next process removes a stale socket
	}
	defer c.Close()
	raw, err := c.(*net.UnixConn).SyscallConn()
	if err == nil {
		err = errors.Join(raw.Control(func(fd uintptr) {
			var peer *unix.Ucred
			if peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
				pid = int(peer.Pid)
			}
		}), err)
	}
	if err != nil {
		return 0, fmt.Errorf("find the process of VPN device %s: %w", name, err)
	}
	return pid, nil
}

// timeoutControl wraps wgctrl for a device that may hang. On timeout it kills the device process, which unblocks the
// call. The next Apply starts a new one.
type timeoutControl struct {
	*wgctrl.Client
	timeout time.Duration
}

func (c timeoutControl) Device(name string) (d *wgtypes.Device, err error) {
	err = c.withTimeout(name, func() error { d, err = c.Client.Device(name); return err })
	return d, err
}

func (c timeoutControl) ConfigureDevice(name string, cfg wgtypes.Config) error {
	return c.withTimeout(name, func() error { return c.Client.ConfigureDevice(name, cfg) })
}

func (c timeoutControl) withTimeout(name string, call func() error) error {
	overdue := time.AfterFunc(c.timeout, func() { _ = killDeviceProcess(name) }) // the next Apply cleans up
	err := call()
	if !overdue.Stop() {
		return errors.Join(fmt.Errorf("user-space WireGuard did not respond within %s and will be restarted",
			c.timeout), err)
	}
	return err
}
