package vpn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime/debug"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/ipc"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/muster-edge/muster/internal/process"
)

// DeviceCommand is the hidden command by which a program that opens a [VPN] becomes the
// process of a device in user space. It hands the word after it to [ServeDevice].
const DeviceCommand = "vpn-device"

const (
	// replyUp is what the process says to its parent, or why there is no device.
	replyUp = "up"

	// deviceGCPercent is how much garbage may lie beside what the process uses, in percent. Of the 27 MB that it uses,
	// 25 are buffers for batches of packets: a quiet device never touches most of them, and with Go's 100 % it would
	// touch as much again in garbage. At 1 Gbit/s this makes ten small collections a second, which cost nothing that
	// can be measured.
	deviceGCPercent = 10
)

// ServeDevice runs WireGuard for one interface until ctx ends, or until the interface or
// its control socket is removed. It knows neither site nor peers: whoever has the right
// configures it through the socket that wgctrl and wg(8) expect, as the kernel's device.
func ServeDevice(ctx context.Context, name string) error {
	reply := process.InheritedFile("reply")
	if info, err := reply.Stat(); err != nil || info.Mode()&os.ModeNamedPipe == 0 {
		return fmt.Errorf("%s is started by the agent, not by hand", DeviceCommand)
	}
	log := process.InitDetached()
	debug.SetGCPercent(deviceGCPercent)
	d, err := openDevice(name, log)
	answer := replyUp
	if err != nil {
		answer = err.Error()
	}
	_, _ = io.WriteString(reply, answer) // an agent that ended meanwhile finds the device when it is back
	_ = reply.Close()
	if err != nil {
		return err
	}
	return d.serve(ctx)
}

// deviceProcess is what this process holds.
type deviceProcess struct {
	device  *device.Device
	control net.Listener
}

func openDevice(name string, log *slog.Logger) (*deviceProcess, error) {
	tunnel, err := openTUN(name)
	if err != nil {
		return nil, fmt.Errorf("create TUN device %s: %w (is /dev/net/tun there, and this process root?)", name, err)
	}
	dev := device.NewDevice(tunnel, conn.NewDefaultBind(), &device.Logger{
		Verbosef: device.DiscardLogf,
		Errorf:   func(format string, args ...any) { log.Warn(fmt.Sprintf(format, args...), "interface", name) },
	})
	socket, err := ipc.UAPIOpen(name)
	if err != nil {
		dev.Close()
		return nil, fmt.Errorf("open control socket of %s: %w", name, err)
	}
	control, err := ipc.UAPIListen(name, socket)
	if err != nil {
		dev.Close()
		return nil, errors.Join(fmt.Errorf("listen on control socket of %s: %w", name, err), socket.Close())
	}
	return &deviceProcess{dev, control}, nil
}

// openTUN makes the interface, or takes the one that a process before this one has left:
// it outlives its process, so that flannel and K3s, which end without it, do not notice
// when that is replaced.
func openTUN(name string) (tun.Device, error) {
	mtu := device.DefaultMTU
	if existing, err := net.InterfaceByName(name); err == nil {
		mtu = existing.MTU
	}
	tunnel, err := tun.CreateTUN(name, mtu)
	if err != nil {
		return nil, err
	}
	raw, err := tunnel.File().SyscallConn()
	if err == nil {
		var persistErr error
		err = raw.Control(func(fd uintptr) { persistErr = unix.IoctlSetInt(int(fd), unix.TUNSETPERSIST, 1) })
		err = errors.Join(err, persistErr)
	}
	if err != nil {
		return nil, errors.Join(err, tunnel.Close())
	}
	return tunnel, nil
}

func (d *deviceProcess) serve(ctx context.Context) error {
	acceptErr := make(chan error, 1)
	go func() {
		for {
			c, err := d.control.Accept()
			if err != nil {
				acceptErr <- err // closed, or its file was removed
				return
			}
			go d.device.IpcHandle(c)
		}
	}()
	var err error
	select {
	case <-ctx.Done():
	case <-d.device.Wait(): // the interface was removed
	case err = <-acceptErr:
		err = fmt.Errorf("control socket: %w", err)
	}
	d.device.Close()
	_ = d.control.Close() // this process ends, and whoever comes next removes what is left
	return err
}
