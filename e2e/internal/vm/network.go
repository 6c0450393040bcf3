package vm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// Network is an isolated segment with a bridge and a DHCP server. Its network namespace is anonymous, so it disappears
// with the process.
type Network struct {
	ns     netns.NsHandle
	handle *netlink.Handle
	bridge netlink.Link
	dhcp   *exec.Cmd
	dir    string
	prefix netip.Prefix

	mu   sync.Mutex
	taps int
	macs int
}

// Host is the harness's address on every segment, and the router that DHCP advertises. Guests can reach a registry that
// listens on it.
var Host = netip.MustParseAddr("10.77.0.1")

// hostPrefix avoids the ranges of the mesh (10.187), pods (10.42) and services (10.43).
var hostPrefix = netip.PrefixFrom(Host, 24)

const bridgeName = "br0"

// NewNetwork creates a segment.
func NewNetwork(ctx context.Context) (*Network, error) {
	n := &Network{ns: netns.None(), prefix: hostPrefix}
	err := n.setup()
	if err == nil {
		err = n.StartDHCP(ctx, 10, 99, 12*time.Hour)
	}
	if err != nil {
		n.Close()
		return nil, fmt.Errorf("create a network: %w", err)
	}
	return n, nil
}

func (n *Network) setup() error {
	err := onLockedThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		var err error
		n.ns, err = netns.Get()
		return err
	})
	if err != nil {
		return fmt.Errorf("network namespace: %w", err)
	}
	if n.handle, err = netlink.NewHandleAt(n.ns); err != nil {
		return err
	}
	lo, err := n.handle.LinkByName("lo")
	if err == nil {
		err = n.handle.LinkSetUp(lo)
	}
	if err != nil {
		return fmt.Errorf("loopback: %w", err)
	}
	off := false
	// Multicast snooping is off so that mDNS needs no querier. The MAC is fixed, because otherwise it changes whenever
	// a port is added, and Host becomes unreachable for about 15 seconds.
	if err := n.handle.LinkAdd(&netlink.Bridge{
		LinkAttrs:         netlink.LinkAttrs{Name: bridgeName, HardwareAddr: net.HardwareAddr{0x52, 0x54, 0, 0x4d, 0x55, 0xfe}},
		MulticastSnooping: &off,
	}); err != nil {
		return fmt.Errorf("bridge: %w", err)
	}
	if n.bridge, err = n.handle.LinkByName(bridgeName); err != nil {
		return fmt.Errorf("bridge: %w", err)
	}
	if err = n.handle.AddrAdd(
		n.bridge, &netlink.Addr{IPNet: &net.IPNet{IP: Host.AsSlice(), Mask: net.CIDRMask(n.prefix.Bits(), 32)}},
	); err == nil {
		err = n.handle.LinkSetUp(n.bridge)
	}
	if err != nil {
		return fmt.Errorf("bridge: %w", err)
	}
	return nil
}

// StartDHCP serves the addresses .first to .last and forgets all earlier leases. The minimum lease time is two minutes.
func (n *Network) StartDHCP(ctx context.Context, first, last int, lease time.Duration) error {
	n.StopDHCP()
	var err error
	if n.dir, err = os.MkdirTemp("", "vm-net-"); err != nil {
		return err
	}
	in := func(name string) string { return filepath.Join(n.dir, name) }
	// Keep user and group: changing them would clear the parent-death signal.
	argv := n.wrapCommand([]string{
		"dnsmasq", "--keep-in-foreground", "--user=root", "--group=root", "--conf-file=/dev/null", "--port=0",
		"--no-ping", "--interface=" + bridgeName, "--bind-interfaces", "--dhcp-authoritative",
		fmt.Sprintf("--dhcp-range=10.77.0.%d,10.77.0.%d,%d", first, last, int(lease.Seconds())),
		"--dhcp-option=option:ntp-server," + Host.String(), // silent, unless a test listens
		"--pid-file=", "--dhcp-leasefile=" + in("leases"), "--log-facility=" + in("log"),
	})
	n.dhcp = exec.Command(argv[0], argv[1:]...)
	dieWithParent(n.dhcp)
	if err := n.dhcp.Start(); err != nil {
		n.dhcp = nil
		return fmt.Errorf("dnsmasq: %w", err)
	}
	return ctx.Err()
}

// StopDHCP stops the DHCP server. Guests decide how long they keep their addresses.
func (n *Network) StopDHCP() {
	if n.dhcp != nil {
		_ = n.dhcp.Process.Kill() // the exit status is irrelevant
		_ = n.dhcp.Wait()
		n.dhcp = nil
	}
	if n.dir != "" {
		_ = os.RemoveAll(n.dir) // best effort
	}
}

// wrapCommand wraps argv to run in the namespace. It avoids `ip netns exec`, which remounts /sys.
func (n *Network) wrapCommand(argv []string) []string {
	return append([]string{"nsenter", fmt.Sprintf("--net=/proc/%d/fd/%d", os.Getpid(), int(n.ns)), "--"}, argv...)
}

// Command returns a command that runs on the segment, as Host.
func (n *Network) Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	argv := n.wrapCommand(append([]string{name}, args...))
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	dieWithParent(cmd)
	return cmd
}

// Listen returns a listener on Host, e.g. for a registry.
func (n *Network) Listen(ctx context.Context, port int) (net.Listener, error) {
	var l net.Listener
	err := onLockedThread(func() error {
		if err := netns.Set(n.ns); err != nil {
			return err
		}
		var err error
		l, err = (&net.ListenConfig{}).Listen(ctx, "tcp", netip.AddrPortFrom(Host, uint16(port)).String())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("listen on the segment: %w", err)
	}
	return l, nil
}

// ListenUDP returns a UDP socket on Host.
func (n *Network) ListenUDP(port int) (conn *net.UDPConn, err error) {
	err = onLockedThread(func() error {
		if err := netns.Set(n.ns); err != nil {
			return err
		}
		conn, err = net.ListenUDP("udp", &net.UDPAddr{IP: Host.AsSlice(), Port: port})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("listen on the segment: %w", err)
	}
	return conn, nil
}

// Dial connects from Host to a machine.
func (n *Network) Dial(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
	var c net.Conn
	err := onLockedThread(func() error {
		if err := netns.Set(n.ns); err != nil {
			return err
		}
		var err error
		c, err = (&net.Dialer{}).DialContext(ctx, "tcp", to.String())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("connect on the segment: %w", err)
	}
	return c, nil
}

// Address returns the address leased to a MAC, and whether there is one.
func (n *Network) Address(mac string) (netip.Addr, bool) {
	leases, err := os.ReadFile(filepath.Join(n.dir, "leases"))
	if err != nil {
		return netip.Addr{}, false // none yet
	}
	for argv := range bytes.Lines(leases) {
		fields := bytes.Fields(argv) // expiry, MAC, address, …
		if len(fields) > 2 && bytes.EqualFold(fields[1], []byte(mac)) {
			a, err := netip.ParseAddr(string(fields[2]))
			return a, err == nil
		}
	}
	return netip.Addr{}, false
}

// Unplug disconnects the machine's cable if out is true, and reconnects it otherwise.
func (n *Network) Unplug(m *Machine, out bool) error {
	link, err := n.handle.LinkByName(m.tap)
	if err == nil && out {
		// Outside the bridge, the tap device itself would answer ARP requests for the router's address.
		err = errors.Join(n.handle.LinkSetARPOff(link), n.handle.LinkSetNoMaster(link))
	} else if err == nil {
		err = n.handle.LinkSetMaster(link, n.bridge)
	}
	if err != nil {
		return fmt.Errorf("set the link state of %q: %w", m.opts.Name, err)
	}
	return nil
}

func (n *Network) nextMAC() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.macs++
	return fmt.Sprintf("52:54:00:4d:55:%02x", n.macs) // QEMU's range
}

func (n *Network) addTap() (string, error) {
	n.mu.Lock()
	n.taps++
	name := "tap" + strconv.Itoa(n.taps)
	n.mu.Unlock()
	tap := &netlink.Tuntap{LinkAttrs: netlink.LinkAttrs{Name: name}, Mode: netlink.TUNTAP_MODE_TAP}
	// TUNSETIFF works in the namespace of the thread.
	err := onLockedThread(func() error {
		if err := netns.Set(n.ns); err != nil {
			return err
		}
		return netlink.LinkAdd(tap)
	})
	var link netlink.Link
	if err == nil {
		link, err = n.handle.LinkByName(name)
	}
	if err == nil {
		err = n.handle.LinkSetMaster(link, n.bridge)
	}
	if err == nil {
		err = n.handle.LinkSetUp(link)
	}
	if err != nil {
		return "", fmt.Errorf("tap device: %w", err)
	}
	return name, nil
}

func (n *Network) removeTap(name string) {
	if link, err := n.handle.LinkByName(name); err == nil {
		_ = n.handle.LinkDel(link) // otherwise removed with the namespace
	}
}

// Close removes the segment. The caller must close its machines first.
func (n *Network) Close() {
	n.StopDHCP()
	if n.handle != nil {
		n.handle.Close()
	}
	if n.ns.IsOpen() {
		_ = n.ns.Close() // only a descriptor
	}
}

// onLockedThread runs fn on a locked OS thread, then restores the thread's network namespace.
func onLockedThread(fn func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		origin, err := netns.Get()
		if err != nil {
			runtime.UnlockOSThread()
			done <- err
			return
		}
		defer origin.Close()
		err = fn()
		restoreErr := netns.Set(origin)
		if restoreErr == nil {
			// If the restore failed, the thread stays locked and exits with the goroutine. That kills the processes it
			// started, so fn must not start any.
			runtime.UnlockOSThread()
		}
		done <- errors.Join(err, restoreErr)
	}()
	return <-done
}
