package iface

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/mdlayher/packet"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// probeCount probes are sent at equal intervals.
	probeCount = 3
	// StandardProbe is the duration of a probe according to RFC 5227 §2.1.1.
	StandardProbe = 3 * time.Second
)

// FindHolder probes link for an address, with ARP (RFC 5227 §2.1) or neighbour solicitations (RFC 4862 §5.4). It
// returns the MAC address of the host that uses it, or nil after duration. Unless this machine holds the address, a
// host that is about to claim the same IPv4 address also qualifies.
func FindHolder(
	ctx context.Context, link string, address netip.Addr, held bool, duration time.Duration,
) (net.HardwareAddr, error) {
	holder, err := probe(ctx, link, netip.Addr{}, address, held, duration)
	if err != nil {
		return nil, fmt.Errorf("probe %s for a machine with address %s: %w", link, address, err)
	}
	return holder, nil
}

// Responds reports whether host answers an ARP request or a neighbour solicitation on link within duration. It does
// not ask a host outside the link's networks.
//
// Unlike [FindHolder], it asks from this machine's address. A host that is starting would take a probe for a conflict,
// and give up its address (RFC 5227 §2.1.1, RFC 4862 §5.4.3).
func Responds(ctx context.Context, link string, host netip.Addr, duration time.Duration) bool {
	l, err := netlink.LinkByName(link)
	if err != nil {
		return false
	}
	own, _ := netlink.AddrList(l, family(host)) // FindLink reports the error
	for _, a := range own {
		if from, _ := netip.AddrFromSlice(a.IP); a.Contains(host.AsSlice()) && from.Unmap() != host {
			sender, _ := probe(ctx, link, from.Unmap(), host, true, duration) // an error is no evidence
			return sender != nil
		}
	}
	return false
}

// probe asks who has address. It probes for a duplicate if from is the zero value.
func probe(
	ctx context.Context, link string, from, address netip.Addr, held bool, duration time.Duration,
) (net.HardwareAddr, error) {
	l, err := net.InterfaceByName(link)
	if err != nil {
		return nil, err
	}
	if len(l.HardwareAddr) != macSize {
		return nil, ErrNotEthernet
	}
	own, err := hardwareAddresses()
	if err != nil {
		return nil, err
	}
	var protocol int
	var request []byte
	if address.Is6() {
		protocol = unix.ETH_P_IPV6
		request = solicitationFrame(l.HardwareAddr, cmp.Or(from, netip.IPv6Unspecified()), address)
	} else {
		protocol = unix.ETH_P_ARP
		request = arpFrame(l.HardwareAddr, cmp.Or(from, netip.IPv4Unspecified()), address)
	}
	conn, err := packet.Listen(l, packet.Raw, protocol, nil)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })() // interrupts ReadFrom

	frame := make([]byte, 128)
	for range probeCount {
		_, err := conn.WriteTo(request, &packet.Addr{HardwareAddr: request[:macSize]})
		if err == nil {
			err = conn.SetReadDeadline(time.Now().Add(duration / probeCount))
		}
		for err == nil {
			var n int
			n, _, err = conn.ReadFrom(frame)
			sender := claimant(frame[:max(n, 0)], l.HardwareAddr, address, held)
			isUnsolicited := from.IsValid() && frame[0]&1 != 0 // a multicast also arrives on a link that cannot send
			if sender != nil && !own[[macSize]byte(sender)] && !isUnsolicited {
				return bytes.Clone(sender), nil
			}
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return nil, errors.Join(ctx.Err(), err)
		}
	}
	return nil, nil
}

// claimant returns the MAC address of the host that claims address in a frame, or nil.
func claimant(frame []byte, mac net.HardwareAddr, address netip.Addr, held bool) net.HardwareAddr {
	switch {
	case address.Is6() && isAdvertisementOf(frame, address):
		return frame[macSize : 2*macSize]
	case address.Is4() && isConflict(frame, mac, address, held):
		return frame[senderMAC:senderIP]
	}
	return nil
}

// hardwareAddresses returns this machine's MAC addresses. Each of its links responds to ARP for all of its IP
// addresses.
func hardwareAddresses() (map[[macSize]byte]bool, error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	all := map[[macSize]byte]bool{}
	for _, l := range links {
		if len(l.HardwareAddr) == macSize {
			all[[macSize]byte(l.HardwareAddr)] = true
		}
	}
	return all, nil
}
