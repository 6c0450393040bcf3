package lab

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
)

const (
	roleSwitch    = "switch"
	defaultBridge = "lan0"
	// claimPrefix starts the names of the abstract sockets through which running labs discover each other:
	// PREFIX/SUBNET/BRIDGE. They need no file, and the kernel removes them when the process exits.
	claimPrefix = "@muster-lab/net/"
	claimLock   = "@muster-lab/lock"
)

var errNoSwitch = errors.New("the lab's switch process has exited; recreate the lab with `muster lab up`")

// subnetPrefixLen is the same for all labs, so that labs on one bridge reach each other without a router.
const subnetPrefixLen = 16

func subnetAddr(subnet, host int) netip.Addr {
	return netip.AddrFrom4([4]byte{172, 30, byte(subnet), byte(host)})
}

const switchHost = 254

// portName returns the name of the switch end of a node's veth pair.
func portName(subnet, number int) string { return fmt.Sprintf("p%d-n%d", subnet, number) }

// mac returns the address of the node's NIC. Like the hardware ID, it survives a wipe and a saved lab's move to another
// subnet. The node's number distinguishes clones.
func (n *node) mac() net.HardwareAddr {
	id := sha256.Sum256([]byte(n.HardwareID))
	return net.HardwareAddr{0x02, id[0], id[1], id[2], id[3], byte(n.Number)} // 02: locally administered
}

// claim is a running lab's reservation of a subnet and a bridge name, which other labs can see.
type claim struct {
	subnet int
	bridge string // empty for a bridge that is not shared
	socket string
}

// startSwitch starts the process that holds the lab's network namespace, and creates the bridge in it.
func (l *Lab) startSwitch(ctx context.Context, s *state) (err error) {
	unlock, err := lockClaims(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	claims, err := readClaims()
	if err != nil {
		return err
	}
	if s.Subnet, err = freeSubnet(l.dir, claims); err != nil {
		return err
	}
	shared := ""
	join := processID{} // the holder of the network namespace to join
	if s.Shared {
		shared = s.Bridge
		if i := slices.IndexFunc(claims, func(c claim) bool { return c.bridge == shared }); i >= 0 {
			if join, err = claims[i].holder(); err != nil {
				return fmt.Errorf("find the switch of bridge %q: %w", shared, err)
			}
		}
	}
	socket, err := bindClaim(claimPrefix + strconv.Itoa(s.Subnet) + "/" + shared)
	if err != nil {
		return fmt.Errorf("claim 172.30.%d.0/24: %w", s.Subnet, err)
	}
	defer socket.Close()

	var proc *pendingProcess
	if join.PID == 0 {
		proc, err = spawn(s.Binary, roleSwitch, l.dir, roleSwitch, syscall.CLONE_NEWNET, socket)
	} else {
		err = InNetNS(netNSPath(join), func() error {
			proc, err = spawn(s.Binary, roleSwitch, l.dir, roleSwitch, 0, socket)
			return err
		})
	}
	if err != nil {
		return err
	}
	s.Switch = proc.process
	if err := l.saveAndStart(ctx, s, proc, roleSwitch, struct{}{}); err != nil {
		return err
	}
	return s.setUpBridge()
}

// initSwitch sets up the switch process, which only holds the network namespace and the lab's subnet reservation.
func initSwitch() (func() error, error) {
	// Listen here, not in the parent: SO_PEERCRED gives clients the PID of the process that called listen.
	if err := unix.Listen(claimFD, 1); err != nil {
		return nil, fmt.Errorf("listen on the subnet claim socket: %w", err)
	}
	return waitForSIGTERM, nil
}

// waitForSIGTERM blocks until SIGTERM and ignores terminal signals. It keeps the process alive, and with it the
// process's namespace.
func waitForSIGTERM() error {
	signal.Ignore(syscall.SIGHUP, syscall.SIGINT)
	end := make(chan os.Signal, 1)
	signal.Notify(end, syscall.SIGTERM)
	<-end
	return nil
}

func (s *state) setUpBridge() error {
	h, err := s.netlink()
	if err != nil {
		return err
	}
	defer h.Close()
	if err := linkUp(h, "lo"); err != nil {
		return err
	}
	if err := h.LinkAdd(newBridge(s.Bridge)); err != nil && !(s.Shared && errors.Is(err, os.ErrExist)) {
		return fmt.Errorf("create bridge %s: %w", s.Bridge, err)
	}
	link, err := h.LinkByName(s.Bridge)
	if err != nil {
		return fmt.Errorf("find bridge %s: %w", s.Bridge, err)
	}
	if err := addAddr(h, link, subnetAddr(s.Subnet, switchHost), subnetPrefixLen); err != nil {
		return err
	}
	return linkUp(h, s.Bridge)
}

func newBridge(name string) *netlink.Bridge {
	off := false // without a multicast querier, snooping would drop group traffic
	// Without a fixed MAC address, the bridge's address would change as nodes are connected.
	address := net.HardwareAddr{0x02, 0x4d, 0x55, 0x53, 0x54, 0xfe}
	return &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name, HardwareAddr: address}, MulticastSnooping: &off}
}

// leaveBridge removes this lab's ports, address and rules from a switch that other labs still use.
func (s *state) leaveBridge() error {
	h, err := s.netlink()
	if err != nil {
		return err
	}
	defer h.Close()
	var errs []error
	for _, n := range s.Nodes {
		errs = append(errs, removeLink(h, splicedName(s.Subnet, n.Number)), removeLink(h, portName(s.Subnet, n.Number)))
	}
	if link, err := h.LinkByName(s.Bridge); err == nil {
		addr := netlinkAddr(subnetAddr(s.Subnet, switchHost), subnetPrefixLen)
		if err := h.AddrDel(link, addr); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
			errs = append(errs, fmt.Errorf("remove the address of bridge %s: %w", s.Bridge, err))
		}
	}
	s.Partition, s.OneWay = nil, false
	for _, n := range s.Nodes {
		n.Loss, n.Drop = 0, DropNone
	}
	return errors.Join(append(errs, s.writeFilter())...)
}

// connect links a newly started node to the switch or its router. It first removes the link of the previous boot,
// because the kernel does so only asynchronously.
func (s *state) connect(n *node) error {
	if n.NAT != NATNone {
		return s.connectToRouter(n)
	}
	h, err := s.netlink()
	if err != nil {
		return err
	}
	defer h.Close()
	return s.addVeth(h, n, n.Init.PID, nodeLink)
}

// addVeth connects the node's switch port to an interface with the given name in the network namespace of pid.
func (s *state) addVeth(h *netlink.Handle, n *node, pid int, name string) error {
	port := portName(s.Subnet, n.Number)
	if err := removeLink(h, port); err != nil {
		return err
	}
	bridge, err := h.LinkByName(s.Bridge)
	if err != nil {
		return fmt.Errorf("find bridge %s: %w", s.Bridge, err)
	}
	inside, err := netns.GetFromPid(pid)
	if err != nil {
		return fmt.Errorf("open the network namespace of %s: %w", n.Name, err)
	}
	defer inside.Close()
	cable := &netlink.Veth{
		LinkAttrs:        netlink.LinkAttrs{Name: port, MasterIndex: bridge.Attrs().Index, TxQLen: 1000},
		PeerName:         name,
		PeerHardwareAddr: n.mac(),
		PeerNamespace:    netlink.NsFd(inside),
	}
	if err := h.LinkAdd(cable); err != nil {
		return fmt.Errorf("connect %s to bridge %s: %w", n.Name, s.Bridge, err)
	}
	if n.LinkDown {
		return nil
	}
	return linkUp(h, port)
}

// disconnect removes the node's veth pair.
func (s *state) disconnect(n *node) error {
	if n.NAT != NATNone {
		return s.disconnectFromRouter(n)
	}
	h, err := s.netlink()
	if err != nil {
		return err
	}
	defer h.Close()
	return removeLink(h, portName(s.Subnet, n.Number))
}

// netlink returns a handle into the switch's namespace.
func (s *state) netlink() (*netlink.Handle, error) {
	ns, err := netns.GetFromPid(s.Switch.PID)
	if err != nil || !s.Switch.isAlive() {
		if err == nil {
			_ = ns.Close() // read-only
		}
		return nil, errNoSwitch
	}
	defer ns.Close()
	h, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink in the switch: %w", err)
	}
	return h, nil
}

func linkUp(h *netlink.Handle, name string) error {
	link, err := h.LinkByName(name)
	if err == nil {
		err = h.LinkSetUp(link)
	}
	if err != nil {
		return fmt.Errorf("bring up link %s: %w", name, err)
	}
	return nil
}

func removeLink(h *netlink.Handle, name string) error {
	link, err := h.LinkByName(name)
	if errors.As(err, new(netlink.LinkNotFoundError)) {
		return nil
	}
	if err == nil {
		err = h.LinkDel(link)
	}
	// The kernel may have removed it in the meantime.
	if err != nil && !errors.Is(err, unix.ENODEV) && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("remove link %s: %w", name, err)
	}
	return nil
}

func addAddr(h *netlink.Handle, link netlink.Link, addr netip.Addr, prefixLen int) error {
	if err := h.AddrReplace(link, netlinkAddr(addr, prefixLen)); err != nil {
		return fmt.Errorf("add address %s to %s: %w", addr, link.Attrs().Name, err)
	}
	return nil
}

func netlinkAddr(addr netip.Addr, prefixLen int) *netlink.Addr {
	return &netlink.Addr{IPNet: &net.IPNet{IP: addr.AsSlice(), Mask: net.CIDRMask(prefixLen, 32)}}
}

// lockClaims serializes subnet claims across labs.
func lockClaims(ctx context.Context) (unlock func(), err error) {
	for {
		socket, err := bindClaim(claimLock)
		if err == nil {
			return func() { _ = socket.Close() }, nil
		}
		if !errors.Is(err, unix.EADDRINUSE) {
			return nil, fmt.Errorf("acquire the host-wide lab lock: %w", err)
		}
		if err := process.Sleep(ctx, pollInterval); err != nil {
			return nil, fmt.Errorf("wait for another lab to start: %w", err)
		}
	}
}

func bindClaim(name string) (*os.File, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.Bind(fd, &unix.SockaddrUnix{Name: name}); err != nil {
		_ = unix.Close(fd) // never used
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

func readClaims() ([]claim, error) {
	// Avoid /proc/net, which shows the main thread's namespace. That thread may have permanently entered a node's
	// namespace (see onThread), where no other lab is visible.
	table, err := os.ReadFile("/proc/thread-self/net/unix")
	if err != nil {
		return nil, fmt.Errorf("list running labs: %w", err)
	}
	var claims []claim
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		if len(fields) == 0 {
			continue
		}
		if c, ok := parseClaim(fields[len(fields)-1]); ok && !slices.Contains(claims, c) {
			claims = append(claims, c)
		}
	}
	return claims, nil
}

func parseClaim(socket string) (claim, bool) {
	rest, ok := strings.CutPrefix(socket, claimPrefix)
	if !ok {
		return claim{}, false
	}
	number, bridge, ok := strings.Cut(rest, "/")
	subnet, err := strconv.Atoi(number)
	inRange := subnet >= 0 && subnet <= 255
	if !ok || err != nil || !inRange {
		return claim{}, false
	}
	return claim{subnet: subnet, bridge: bridge, socket: socket}, true
}

// holder returns the process that listens on the claim's socket.
func (c claim) holder() (processID, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return processID{}, err
	}
	defer unix.Close(fd)
	if err := unix.Connect(fd, &unix.SockaddrUnix{Name: c.socket}); err != nil {
		return processID{}, err
	}
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return processID{}, err
	}
	return processIDOf(int(peer.Pid))
}

// freeSubnet returns the first unclaimed subnet, starting from a hash of dir so that a lab usually keeps its addresses.
func freeSubnet(dir string, claims []claim) (int, error) {
	hash := fnv.New32a()
	_, _ = hash.Write([]byte(dir)) // never fails
	first := int(hash.Sum32() % 255)
	for i := range 255 { // 172.30.255.0/24 would hold the broadcast address of the /16
		subnet := (first + i) % 255
		if !slices.ContainsFunc(claims, func(c claim) bool { return c.subnet == subnet }) {
			return subnet, nil
		}
	}
	return 0, errors.New("no free subnet in 172.30.0.0/16: 255 labs are already running on this machine")
}
