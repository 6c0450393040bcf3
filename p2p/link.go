package p2p

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"

	"golang.org/x/net/ipv4"
)

// LinkPort is the UDP port on which a joining machine receives a master's link challenge.
const LinkPort = 4852

// maxLinkPacket limits a packet on the link, in bytes.
const maxLinkPacket = 128

// The groups of all hosts on a link. No router forwards them, no mDNS reflector repeats them, and switches deliver them
// without a subscription.
var (
	allHosts4 = netip.MustParseAddr("224.0.0.1")
	allHosts6 = netip.MustParseAddr("ff02::1")
)

// SendOnLink multicasts a packet to every machine that shares a link with this one (see [HostConfig.LANAddrs]). Pods and
// machines behind a router do not receive it. It returns an error if no link accepted the packet.
func (h *Host) SendOnLink(packet []byte) error {
	links, err := linksWith(h.lanAddrs())
	if err != nil {
		return fmt.Errorf("list the network interfaces: %w", err)
	}
	sent := false
	failures := errors.New("no network interface can send multicast")
	for _, link := range links {
		for _, group := range []netip.Addr{allHosts4, allHosts6} { // either family may be disabled
			err := multicastOn(link, group, packet)
			sent = sent || err == nil
			failures = errors.Join(failures, err)
		}
	}
	if sent {
		return nil
	}
	return failures
}

// linksWith returns the interfaces that have one of addrs. It omits tunnels, whose other end may be anywhere.
func linksWith(addrs []netip.Addr) ([]net.Interface, error) {
	all, err := net.Interfaces()
	return slices.DeleteFunc(all, func(link net.Interface) bool {
		own, _ := link.Addrs() // fails if the interface was just removed
		return link.Flags&net.FlagPointToPoint != 0 || !slices.ContainsFunc(own, func(a net.Addr) bool {
			prefix, err := netip.ParsePrefix(a.String())
			return err == nil && slices.Contains(addrs, prefix.Addr())
		})
	}), err
}

// multicastOn sends one packet with the default hop limit of 1.
func multicastOn(link net.Interface, group netip.Addr, packet []byte) error {
	network := "udp4"
	if group.Is6() {
		network = "udp6"
	}
	conn, err := net.ListenUDP(network, nil)
	if err != nil {
		return err
	}
	defer conn.Close()
	if group.Is4() {
		if err := ipv4.NewPacketConn(conn).SetMulticastInterface(&link); err != nil {
			return err
		}
	}
	_, err = conn.WriteToUDPAddrPort(packet, netip.AddrPortFrom(group.WithZone(link.Name), LinkPort))
	return err
}

// ListenOnLink passes the packets of other machines' [Host.SendOnLink] to receive, until stop is called. The packets are
// not authenticated. receive must not keep them, and must be safe for concurrent use.
func (*Host) ListenOnLink(ctx context.Context, receive func(packet []byte)) (stop func(), err error) {
	// Every interface is in both groups, so there is none to join. A dual-stack socket would not receive IPv4 multicast.
	var conns []net.PacketConn
	var readers sync.WaitGroup
	for _, network := range []string{"udp4", "udp6"} {
		conn, listenErr := (&net.ListenConfig{Control: sharePort}).ListenPacket(ctx, network, fmt.Sprint(":", LinkPort))
		if listenErr != nil { // either family may be disabled
			err = errors.Join(err, listenErr)
			continue
		}
		conns = append(conns, conn)
		readers.Go(func() { readPackets(conn, receive) })
	}
	if len(conns) == 0 {
		return nil, fmt.Errorf("listen on the link: %w", err)
	}
	return func() {
		for _, conn := range conns {
			_ = conn.Close() // nothing was written
		}
		readers.Wait()
	}, nil
}

// readPackets passes packets to receive until conn is closed.
func readPackets(conn net.PacketConn, receive func(packet []byte)) {
	packet := make([]byte, maxLinkPacket)
	for {
		n, _, err := conn.ReadFrom(packet)
		if err != nil {
			return
		}
		receive(packet[:n])
	}
}
