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
)

const (
	// deviceStartTimeout is for a process to have its device; it starts in a tenth of a second.
	deviceStartTimeout = 30 * time.Second
	// controlTimeout is for a device to answer: what takes longer hangs, and is replaced.
	controlTimeout = 10 * time.Second
)

// userLink is an interface whose WireGuard is a process of its own ([ServeDevice]), for an
// agent that restarts, crashes or is upgraded must not interrupt anybody. The process
// goes on with the program that it was started from until the machine restarts.
type userLink struct {
	name    string
	logFile string
	log     *slog.Logger
	child   *os.Process // the last that this agent started, if any
}

func (*userLink) mode() Mode { return ModeUser }

func (l *userLink) recreate() error {
	if err := l.stop(); err != nil {
		return err
	}
	reply, err := l.start()
	if err != nil {
		return fmt.Errorf("start the process of VPN device %s: %w", l.name, err)
	}
	defer reply.Close()
	_ = reply.SetReadDeadline(time.Now().Add(deviceStartTimeout)) // a pipe has deadlines
	answer, err := io.ReadAll(reply)
	if string(answer) == replyUp {
		l.log.Info("WireGuard runs in a process of its own", "interface", l.name, "pid", l.child.Pid)
		return nil
	}
	if len(answer) > 0 {
		err = errors.New(string(answer))
	} else if err == nil {
		err = fmt.Errorf("it ended, %s may say why", l.logFile)
	}
	return errors.Join(fmt.Errorf("start the process of VPN device %s: %w", l.name, err), l.stop())
}

func (l *userLink) start() (reply *os.File, err error) {
	reply, childEnd, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer childEnd.Close()
	if l.child, err = process.StartDetached(l.logFile, childEnd, DeviceCommand, l.name); err != nil {
		return nil, errors.Join(err, reply.Close())
	}
	return reply, nil
}

// stop kills the process, whoever started it, and waits until its port and its interface are free.
func (l *userLink) stop() error {
	if l.child != nil {
		_ = l.child.Kill() // it may have ended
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
		return fmt.Errorf("end process %d of VPN device %s: %w", pid, name, err)
	}
	defer unix.Close(process)
	if err := unix.PidfdSendSignal(process, unix.SIGKILL, nil, 0); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("end process %d of VPN device %s: %w", pid, name, err)
	}
	for {
		_, err := unix.Poll([]unix.PollFd{{Fd: int32(process), Events: unix.POLLIN}}, -1)
		if !errors.Is(err, unix.EINTR) {
			_, _ = unix.Wait4(pid, nil, unix.WNOHANG, nil) // a child of this agent's would stay a zombie
			return err
		}
	}
}

// controlSocket is where wgctrl and wg(8) look for a device in user space.
func controlSocket(name string) string { return "/var/run/wireguard/" + name + ".sock" }

// devicePID returns the process that listens on a device's control socket; 0 if none does.
func devicePID(name string) (pid int, err error) {
	c, err := net.Dial("unix", controlSocket(name))
	if err != nil {
		return 0, nil // nobody, and what is left of the last is removed by the next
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

// timeoutControl is wgctrl for a device that may hang. One that owes an answer for too
// long is killed, which ends the wait, too; the next Apply makes another.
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
	overdue := time.AfterFunc(c.timeout, func() { _ = killDeviceProcess(name) }) // what is left is the next Apply's
	err := call()
	if !overdue.Stop() {
		return errors.Join(fmt.Errorf("it did not answer within %s and is made anew", c.timeout), err)
	}
	return err
}
