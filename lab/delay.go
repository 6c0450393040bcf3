package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// roleDelay is the process that emulates link latency, because many kernels lack sch_netem. A second veth pair replaces
// the node's port in the bridge, and the process forwards each frame in order after the delay:
//
//	eth0 ── port ── process ── far ── spliced ── bridge

const roleDelay = "slow"

// splicedName returns the bridge end of the second veth pair, and farName returns its peer.
func splicedName(subnet, number int) string { return fmt.Sprintf("q%d-n%d", subnet, number) }
func farName(subnet, number int) string     { return fmt.Sprintf("r%d-n%d", subnet, number) }

// bridgePort returns the name of the bridge port that leads to a node.
func (s *state) bridgePort(n *node) string {
	if n.Delay > 0 {
		return splicedName(s.Subnet, n.Number)
	}
	return portName(s.Subnet, n.Number)
}

// delayTask configures the delay process.
type delayTask struct {
	Near  string        `json:"near"`
	Far   string        `json:"far"`
	Delay time.Duration `json:"delay"`
}

// applyDelay adds or removes the delay of a link. The node must be connected.
func (l *Lab) applyDelay(ctx context.Context, s *state, n *node) error {
	h, err := s.netlink()
	if err != nil {
		return err
	}
	defer h.Close()
	if err := n.DelayProcess.kill(ctx); err != nil {
		return err
	}
	n.DelayProcess = processID{}
	if err := removeLink(h, splicedName(s.Subnet, n.Number)); err != nil {
		return err
	}
	port, err := h.LinkByName(portName(s.Subnet, n.Number))
	if err != nil {
		return fmt.Errorf("find the veth of %s: %w", n.Name, err)
	}
	bridge, err := h.LinkByName(s.Bridge)
	if err != nil {
		return fmt.Errorf("find bridge %s: %w", s.Bridge, err)
	}
	if n.Delay == 0 {
		if err := h.LinkSetMaster(port, bridge); err != nil {
			return fmt.Errorf("attach the port of %s to the bridge: %w", n.Name, err)
		}
		return nil
	}
	if err := h.LinkSetNoMaster(port); err != nil {
		return fmt.Errorf("detach the port of %s from the bridge: %w", n.Name, err)
	}
	pair := &netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{
			Name: splicedName(s.Subnet, n.Number), MasterIndex: bridge.Attrs().Index, TxQLen: 1000,
		},
		PeerName: farName(s.Subnet, n.Number),
	}
	if err := h.LinkAdd(pair); err != nil {
		return fmt.Errorf("add a delay link for %s: %w", n.Name, err)
	}
	for _, name := range []string{pair.PeerName, pair.Name} {
		if err := linkUp(h, name); err != nil {
			return err
		}
	}
	var proc *pendingProcess
	err = InNetNS(netNSPath(s.Switch), func() error {
		proc, err = spawn(s.Binary, roleDelay, l.dir, n.Name+"-link", 0, nil)
		return err
	})
	if err != nil {
		return err
	}
	n.DelayProcess = proc.process
	task := delayTask{Near: portName(s.Subnet, n.Number), Far: pair.PeerName, Delay: n.Delay}
	return l.saveAndStart(ctx, s, proc, n.Name, task)
}

// initDelay sets up the delay process.
func initDelay(raw []byte) (func() error, error) {
	var task delayTask
	if err := json.Unmarshal(raw, &task); err != nil {
		return nil, fmt.Errorf("read task: %w", err)
	}
	near, err := openPacketSocket(task.Near)
	if err != nil {
		return nil, err
	}
	far, err := openPacketSocket(task.Far)
	if err != nil {
		return nil, err
	}
	return func() error {
		signal.Ignore(syscall.SIGHUP, syscall.SIGINT)
		end := make(chan os.Signal, 1)
		signal.Notify(end, syscall.SIGTERM)
		// When the link is removed, reads fail and the process exits.
		done := make(chan error, 2)
		go func() { done <- forwardFrames(near, far, task.Delay) }()
		go func() { done <- forwardFrames(far, near, task.Delay) }()
		select {
		case <-end:
			return nil
		case err := <-done:
			return err
		}
	}, nil
}

// openPacketSocket opens a raw socket on a device. Each frame is prefixed with a virtio-net header that describes
// pending offload work, which the kernel completes on the receiving side.
func openPacketSocket(name string) (int, error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("open a packet socket on %s: %w", name, err)
	}
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = errors.Join(
			unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1),
			unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1), // skip frames sent by this process
			unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 16<<20),
			unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 16<<20),
		)
	}
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: hton16(unix.ETH_P_ALL), Ifindex: link.Attrs().Index})
	}
	if err != nil {
		_ = unix.Close(fd) // never used
		return -1, fmt.Errorf("open a packet socket on %s: %w", name, err)
	}
	return fd, nil
}

func hton16(v uint16) uint16 { return v<<8 | v>>8 }

const (
	// maxFrameSize is a GSO frame of 64 KiB with its headers.
	maxFrameSize = 10 + 1<<16 + 64
	// delayQueueLen is the number of frames in flight in each direction. Excess frames are dropped, as in a router.
	delayQueueLen = 8192
)

type frame struct {
	due time.Time
	raw []byte
}

// forwardFrames forwards frames until the device is removed.
func forwardFrames(from, to int, delay time.Duration) error {
	queue := make(chan frame, delayQueueLen)
	go func() {
		for f := range queue {
			time.Sleep(time.Until(f.due))
			// A device that is down or full drops frames, like a real link.
			_, _ = unix.Write(to, f.raw)
		}
	}()
	defer close(queue)
	buffer := make([]byte, maxFrameSize)
	for {
		n, err := unix.Read(from, buffer)
		switch {
		case errors.Is(err, unix.EINTR) || errors.Is(err, unix.ENETDOWN): // ENETDOWN: the link is down
			continue
		case err != nil:
			return fmt.Errorf("read frames: %w", err)
		}
		select {
		case queue <- frame{time.Now().Add(delay), append([]byte(nil), buffer[:n]...)}:
		default:
		}
	}
}
