package lab

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// NAT is the type of router that a node is behind.
type NAT string

const (
	NATNone NAT = "" // directly on the switch
	// NATFull preserves ports and accepts inbound traffic from any source (full cone, or a forwarded port).
	NATFull NAT = "full"
	// NATRestricted uses one mapping for all destinations, and accepts inbound traffic only from addresses and ports
	// that the node has contacted. Most home and branch routers work this way (Linux masquerade; address and
	// port-dependent filtering in RFC 4787).
	NATRestricted NAT = "restricted"
	// NATSymmetric uses a different mapping for each destination and accepts traffic only from that destination, as
	// mobile networks do.
	NATSymmetric NAT = "symmetric"
)

func (n NAT) isValid() bool {
	return slices.Contains([]NAT{NATNone, NATFull, NATRestricted, NATSymmetric}, n)
}

// All routers use the same LAN subnet, as with factory defaults, so a LAN address does not identify a node.
var (
	natNodeAddr   = netip.MustParseAddr("192.168.1.2") // of the first node
	natRouterAddr = netip.MustParseAddr("192.168.1.1")
)

const (
	natPrefixLen = 24
	roleRouter   = "router"
	routerWAN    = "wan0" // to the switch
	routerLAN    = "lan0" // a bridge to the nodes
)

// lan returns the nodes that share n's router, including n.
func (s *state) lan(n *node) []*node {
	if n.LAN == "" {
		return []*node{n}
	}
	return slices.DeleteFunc(slices.Clone(s.Nodes), func(other *node) bool { return other.LAN != n.LAN })
}

// uplink returns the node whose router, switch port and address n uses: the first of its LAN.
func (s *state) uplink(n *node) *node { return s.lan(n)[0] }

// requireOwnPort rejects a node that has no switch port, because faults are injected there.
func (s *state) requireOwnPort(n *node) error {
	if first := s.uplink(n); first != n {
		return fmt.Errorf("%w: %s shares the router of %s; name %[3]s to affect their uplink",
			ErrUsage, n.Name, first.Name)
	}
	return nil
}

// lanAddr returns a node's address behind its router, or the zero value if it has no router.
func (s *state) lanAddr(n *node) netip.Addr {
	if n.NAT == NATNone {
		return netip.Addr{}
	}
	addr := natNodeAddr
	for range slices.Index(s.lan(n), n) {
		addr = addr.Next()
	}
	return addr
}

// ParseNAT parses the values of --nat, each NUMBER or NUMBER:KIND. The default kind is restricted.
func ParseNAT(values []string) (map[string]NAT, error) {
	all := map[string]NAT{}
	for _, value := range values {
		number, kind, hasKind := strings.Cut(value, ":")
		if !hasKind {
			kind = string(NATRestricted)
		}
		n, err := strconv.Atoi(strings.TrimPrefix(number, "n"))
		if err != nil || n < 1 || n > MaxNodes {
			return nil, fmt.Errorf("%w: --nat %q must be a node number or NUMBER:KIND", ErrUsage, value)
		}
		if NAT(kind) == NATNone || !NAT(kind).isValid() {
			return nil, fmt.Errorf("%w: --nat %q: kind %q must be full, restricted or symmetric",
				ErrUsage, value, kind)
		}
		if _, dup := all[nodeName(n)]; dup {
			return nil, fmt.Errorf("%w: --nat %q: node %d is listed twice", ErrUsage, value, n)
		}
		all[nodeName(n)] = NAT(kind)
	}
	return all, nil
}

// initRouter sets up the router process, which enables IP forwarding and holds the namespace. All other setup is done
// from outside.
func initRouter() (func() error, error) {
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0); err != nil {
		return nil, fmt.Errorf("enable IP forwarding: %w", err)
	}
	return waitForSIGTERM, nil
}

// startRouter starts a node's router if it has one that is not running. Routers stay on while their nodes are off.
func (l *Lab) startRouter(ctx context.Context, s *state, n *node) error {
	if n.NAT == NATNone || n.Router.isAlive() {
		return nil
	}
	name := "router-" + n.Name
	proc, err := spawn(s.Binary, roleRouter, l.dir, name, syscall.CLONE_NEWNET, nil)
	if err != nil {
		return err
	}
	n.Router = proc.process
	if err := l.saveAndStart(ctx, s, proc, name, struct{}{}); err != nil {
		return err
	}
	if err := s.connectRouter(n); err != nil {
		return fmt.Errorf("set up the router of %s: %w", n.Name, err)
	}
	if err := writeNAT(n.Router.PID, n.NAT); err != nil {
		return fmt.Errorf("set up the router of %s: %w", n.Name, err)
	}
	return nil
}

// connectRouter connects a router to the switch, using its node's port and address.
func (s *state) connectRouter(n *node) error {
	h, err := s.netlink()
	if err != nil {
		return err
	}
	defer h.Close()
	if err := s.addVeth(h, n, n.Router.PID, routerWAN); err != nil {
		return err
	}
	inside, err := handleAt(n.Router.PID)
	if err != nil {
		return err
	}
	defer inside.Close()
	if err := linkUp(inside, "lo"); err != nil {
		return err
	}
	wan, err := inside.LinkByName(routerWAN)
	if err != nil {
		return fmt.Errorf("find %s: %w", routerWAN, err)
	}
	if err := addAddr(inside, wan, n.addr(s.Subnet), subnetPrefixLen); err != nil {
		return err
	}
	if err := linkUp(inside, routerWAN); err != nil {
		return err
	}
	if err := inside.RouteReplace(&netlink.Route{
		LinkIndex: wan.Attrs().Index, Gw: subnetAddr(s.Subnet, switchHost).AsSlice(),
	}); err != nil {
		return fmt.Errorf("add the default route: %w", err)
	}
	lan := newBridge(routerLAN)
	if err := inside.LinkAdd(lan); err != nil {
		return fmt.Errorf("create bridge %s: %w", routerLAN, err)
	}
	if err := addAddr(inside, lan, natRouterAddr, natPrefixLen); err != nil {
		return err
	}
	return linkUp(inside, routerLAN)
}

// connectToRouter connects a newly started node to its router.
func (s *state) connectToRouter(n *node) error {
	h, err := handleAt(s.uplink(n).Router.PID)
	if err != nil {
		return err
	}
	defer h.Close()
	if err := removeLink(h, n.Name); err != nil {
		return err
	}
	lan, err := h.LinkByName(routerLAN)
	if err != nil {
		return fmt.Errorf("find bridge %s: %w", routerLAN, err)
	}
	inside, err := netns.GetFromPid(n.Init.PID)
	if err != nil {
		return fmt.Errorf("open the network namespace of %s: %w", n.Name, err)
	}
	defer inside.Close()
	cable := &netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{Name: n.Name, MasterIndex: lan.Attrs().Index, TxQLen: 1000},
		PeerName:  nodeLink, PeerHardwareAddr: n.mac(), PeerNamespace: netlink.NsFd(inside),
	}
	if err := h.LinkAdd(cable); err != nil {
		return fmt.Errorf("connect %s to its router: %w", n.Name, err)
	}
	return linkUp(h, n.Name)
}

func (s *state) disconnectFromRouter(n *node) error {
	router := s.uplink(n).Router
	if !router.isAlive() {
		return nil
	}
	h, err := handleAt(router.PID)
	if err != nil {
		return err
	}
	defer h.Close()
	return removeLink(h, n.Name)
}

// handleAt returns a handle into the network namespace of a process.
func handleAt(pid int) (*netlink.Handle, error) {
	ns, err := netns.GetFromPid(pid)
	if err != nil {
		return nil, fmt.Errorf("open the network namespace of process %d: %w", pid, err)
	}
	defer ns.Close()
	h, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink in the namespace of process %d: %w", pid, err)
	}
	return h, nil
}

// FlushNATMappings drops all mappings of a node's router, as a router reboot would.
func (l *Lab) FlushNATMappings(ctx context.Context, name string) error {
	return l.updateNode(ctx, name, func(s *state, n *node) error {
		if n.NAT == NATNone {
			return fmt.Errorf("%w: %s is not behind a router", ErrUsage, name)
		}
		return flushMappings(s.uplink(n).Router)
	})
}

// SetNAT changes the type of a node's router, as a change of ISP might.
func (l *Lab) SetNAT(ctx context.Context, name string, kind NAT) error {
	return l.updateNode(ctx, name, func(s *state, n *node) error {
		if n.NAT == NATNone || kind == NATNone || !kind.isValid() {
			return fmt.Errorf("%w: cannot change the NAT of %s to %q", ErrUsage, name, kind)
		}
		n = s.uplink(n)
		n.NAT = kind
		return errors.Join(writeNAT(n.Router.PID, kind), flushMappings(n.Router))
	})
}

// labHosts returns /etc/hosts entries (nI.lab) for every address on the switch. A node behind a router receives no
// multicast, so its configuration must name its peers before the lab has chosen its subnet.
func labHosts(subnet int) string {
	var b strings.Builder
	for i := 1; i <= MaxNodes; i++ {
		fmt.Fprintf(&b, "%s %s.lab\n", subnetAddr(subnet, i), nodeName(i))
	}
	fmt.Fprintf(&b, "%s switch.lab\n", subnetAddr(subnet, switchHost))
	return b.String()
}
