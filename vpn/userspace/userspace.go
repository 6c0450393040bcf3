// Package userspace is the process that runs WireGuard if the kernel cannot. Importing it adds [Command] to a binary.
package userspace

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"runtime/debug"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/ipc"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/muster-edge/muster/internal/process"
)

// Command is the hidden subcommand that runs a user-space device. Its argument is the interface.
const Command = "vpn-device"

const (
	// ReplyUp is the process's reply to its parent on success. Any other reply is an error message.
	ReplyUp = "up"

	// deviceGCPercent is the process's GOGC. Of its 27 MB heap, 25 MB are packet batch buffers, which are mostly not
	// resident on an idle device. With the default of 100, up to another 27 MB of garbage would become resident. At 1
	// Gbit/s this value causes ten small collections per second, at no measurable cost.
	deviceGCPercent = 10
)

// init takes over a process that was started as a device, as runc does for `runc init`. By the time main runs, the
// binary's other packages have filled 3 MB that the device would never use or free. Keep this package's imports few, so
// that Go initialises it early. Only the saving depends on that order.
func init() {
	if len(os.Args) != 4 || os.Args[1] != process.InternalCommand || os.Args[2] != Command {
		return
	}
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal kills the process
	if err := serveDevice(ctx, os.Args[3]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// serveDevice runs WireGuard for one interface until ctx is done, or the interface or its control socket is removed. It
// has no configuration of its own. Like a kernel device, it is configured with wgctrl or wg(8), through its control
// socket.
func serveDevice(ctx context.Context, name string) error {
	reply := process.InheritedFile("reply")
	if info, err := reply.Stat(); err != nil || info.Mode()&os.ModeNamedPipe == 0 {
		return fmt.Errorf("%s is an internal command that only the agent runs", Command)
	}
	log := process.InitDetached()
	debug.SetGCPercent(deviceGCPercent)
	debug.FreeOSMemory() // packet buffers that reused the garbage of the program's start would stay resident
	d, err := openDevice(name, log)
	answer := ReplyUp
	if err != nil {
		answer = err.Error()
	}
	_, _ = io.WriteString(reply, answer) // if the agent has exited, it finds the device when it restarts
	_ = reply.Close()
	if err != nil {
		return err
	}
	return d.serve(ctx)
}

// deviceProcess is a running user-space device and its control socket.
type deviceProcess struct {
	device  *device.Device
	control net.Listener
}

func openDevice(name string, log *slog.Logger) (*deviceProcess, error) {
	tunnel, err := openTUN(name)
	if err != nil {
		return nil, fmt.Errorf("create TUN device %s: %w (requires root and /dev/net/tun)", name, err)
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

// openTUN creates the interface, or attaches to one that an earlier process left. The interface is persistent, so that
// replacing the process does not affect flannel and K3s, which exit if it disappears.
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
	_ = d.control.Close() // the process is exiting; its successor cleans up
	return err
}
