package iface

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Announce updates the neighbour caches on link for address. It sends a gratuitous ARP request (RFC 5227 §3) or, for
// IPv6, an unsolicited neighbour advertisement (RFC 4861 §7.2.6).
func Announce(link string, address netip.Addr) error {
	l, err := net.InterfaceByName(link)
	if err == nil && len(l.HardwareAddr) != macSize {
		err = ErrNotEthernet
	}
	if err != nil {
		return fmt.Errorf("announce %s on %s: %w", address, link, err)
	}
	if address.Is6() {
		err = sendFrame(l.Index, unix.ETH_P_IPV6, allNodesMAC[:], advertisementFrame(l.HardwareAddr, address))
	} else {
		err = sendFrame(l.Index, unix.ETH_P_ARP, broadcast[:], arpFrame(l.HardwareAddr, address, address))
	}
	if err != nil {
		return fmt.Errorf("announce %s on %s: %w", address, link, err)
	}
	return nil
}

const macSize = 6

// ErrNotEthernet indicates that a link has no ARP or neighbour discovery.
var ErrNotEthernet = errors.New("not an Ethernet interface")

var (
	broadcast   = [macSize]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	allNodesMAC = [macSize]byte{0x33, 0x33, 0, 0, 0, 1}
	allNodes    = netip.MustParseAddr("ff02::1")
	// solicitedNodes is the prefix of the groups for neighbour solicitations (RFC 4291 §2.7.1).
	solicitedNodes = netip.MustParseAddr("ff02::1:ff00:0")
)

func arpFrame(mac net.HardwareAddr, sender, target netip.Addr) []byte {
	from, to := sender.As4(), target.As4()
	f := ethernetHeader(broadcast[:], mac, unix.ETH_P_ARP)
	f = append(f, 0, 1, 8, 0, macSize, 4, 0, 1) // Ethernet, IPv4, their sizes, request
	f = append(append(f, mac...), from[:]...)
	f = append(f, 0, 0, 0, 0, 0, 0)
	return append(f, to[:]...)
}

// Field offsets in an ARP frame.
const senderMAC, senderIP, targetMAC, targetIP, arpEnd = 22, 28, 32, 38, 42

// isConflict reports whether an ARP frame shows that a host other than mac uses address. Unless held is set, a probe
// for the same address from a lower MAC address is also a conflict.
func isConflict(frame []byte, mac net.HardwareAddr, address netip.Addr, held bool) bool {
	if len(frame) < arpEnd {
		return false
	}
	order, ip := bytes.Compare(frame[senderMAC:senderIP], mac), address.As4()
	switch sender := frame[senderIP:targetMAC]; {
	case bytes.Equal(sender, ip[:]):
		return order != 0
	case bytes.Equal(sender, make([]byte, len(ip))):
		return !held && order < 0 && bytes.Equal(frame[targetIP:arpEnd], ip[:])
	}
	return false
}

// ICMPv6 types of neighbour discovery (RFC 4861 §4), and field offsets in their frames.
const (
	neighbourSolicitation, neighbourAdvertisement = 135, 136
	nextHeader, icmpType, ndTarget, ndEnd         = 20, 54, 62, 78
)

func advertisementFrame(mac net.HardwareAddr, address netip.Addr) []byte {
	icmp := []byte{neighbourAdvertisement, 0, 0, 0, 0x20, 0, 0, 0} // override
	icmp = append(icmp, address.AsSlice()...)
	icmp = append(append(icmp, 2, 1), mac...) // target link-layer address, in units of 8 bytes
	return multicastFrame(mac, address, allNodes, icmp)
}

// solicitationFrame returns a neighbour solicitation. From the unspecified address, it detects a duplicate.
func solicitationFrame(mac net.HardwareAddr, from, address netip.Addr) []byte {
	group := solicitedNodes.As16()
	copy(group[13:], address.AsSlice()[13:])
	icmp := append([]byte{neighbourSolicitation, 0, 0, 0, 0, 0, 0, 0}, address.AsSlice()...)
	if !from.IsUnspecified() {
		icmp = append(append(icmp, 1, 1), mac...) // source link-layer address
	}
	return multicastFrame(mac, from, netip.AddrFrom16(group), icmp)
}

func isAdvertisementOf(frame []byte, address netip.Addr) bool {
	isICMP := len(frame) >= ndEnd && frame[nextHeader] == unix.IPPROTO_ICMPV6
	return isICMP && frame[icmpType] == neighbourAdvertisement && bytes.Equal(frame[ndTarget:ndEnd], address.AsSlice())
}

// multicastFrame sets the checksum of an ICMPv6 message, and adds its headers.
func multicastFrame(mac net.HardwareAddr, from, group netip.Addr, icmp []byte) []byte {
	addresses := append(from.AsSlice(), group.AsSlice()...)
	pseudo := binary.BigEndian.AppendUint32(bytes.Clone(addresses), uint32(len(icmp)))
	pseudo = append(pseudo, 0, 0, 0, unix.IPPROTO_ICMPV6)
	binary.BigEndian.PutUint16(icmp[2:], checksum(append(pseudo, icmp...)))

	f := ethernetHeader(append([]byte{0x33, 0x33}, group.AsSlice()[12:]...), mac, unix.ETH_P_IPV6) // RFC 2464 §7
	f = append(f, 0x60, 0, 0, 0)
	f = binary.BigEndian.AppendUint16(f, uint16(len(icmp)))
	f = append(f, unix.IPPROTO_ICMPV6, 255) // a lower hop limit would mean that it was routed
	return append(append(f, addresses...), icmp...)
}

func ethernetHeader(to, from []byte, protocol uint16) []byte {
	f := make([]byte, 0, 128)
	f = append(append(f, to...), from...)
	return binary.BigEndian.AppendUint16(f, protocol)
}

// checksum returns the Internet checksum (RFC 1071) of an even number of bytes.
func checksum(b []byte) uint16 {
	var sum uint32
	for i := 0; i+1 < len(b); i += 2 {
		sum += uint32(binary.BigEndian.Uint16(b[i:]))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}

func sendFrame(index int, protocol uint16, to, frame []byte) error {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0) // protocol 0 receives nothing
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	address := &unix.SockaddrLinklayer{Ifindex: index, Protocol: networkOrder(protocol), Halen: macSize}
	copy(address.Addr[:], to)
	return unix.Sendto(fd, frame, 0, address)
}

func networkOrder(protocol uint16) uint16 { return protocol<<8 | protocol>>8 }
