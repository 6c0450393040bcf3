package iface

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// Handshake is a client's request to an address, or this machine's answer: a TCP SYN or SYN-ACK, or an ARP packet.
type Handshake struct {
	Client netip.AddrPort
	// Port is the server's. Both ports are 0 for ARP.
	Port     uint16
	IsAnswer bool
}

// HandshakeCapture sees the handshakes with an address as they cross a link: requests before the firewall, and answers
// after it and after routing. It gets no payload. The kernel queues a few hundred and drops the rest, so no traffic
// wakes the process.
type HandshakeCapture struct {
	socket  int
	address netip.Addr
}

// CaptureHandshakes starts a capture. It needs CAP_NET_RAW.
func CaptureHandshakes(link string, address netip.Addr) (*HandshakeCapture, error) {
	l, err := net.InterfaceByName(link)
	if err != nil {
		return nil, fmt.Errorf("capture on %s: %w", link, err)
	}
	// Without a protocol, the socket receives nothing before it has its filter.
	socket, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("capture on %s: %w", link, err)
	}
	if err = attachFilter(socket, handshakeFilter(address)); err == nil {
		err = unix.Bind(socket, &unix.SockaddrLinklayer{Protocol: networkOrder(unix.ETH_P_ALL), Ifindex: l.Index})
	}
	if err != nil {
		return nil, fmt.Errorf("capture on %s: %w", link, errors.Join(err, unix.Close(socket)))
	}
	return &HandshakeCapture{socket: socket, address: address}, nil
}

// Close ends the capture.
func (c *HandshakeCapture) Close() error { return unix.Close(c.socket) }

// maxHandshakes ends a call of [HandshakeCapture.Drain] during a flood.
const maxHandshakes = 1024

// Drain returns the queued handshakes, the oldest first. It fails if the link has been down.
func (c *HandshakeCapture) Drain() (all []Handshake, _ error) {
	for range maxHandshakes {
		var packet [capturedBytes]byte
		_, from, err := unix.Recvfrom(c.socket, packet[:], 0)
		if errors.Is(err, unix.EAGAIN) {
			break
		}
		link, ok := from.(*unix.SockaddrLinklayer)
		if !ok {
			return nil, fmt.Errorf("read the capture: %w", err)
		}
		h, server := decodeHandshake(networkOrder(link.Protocol), packet)
		hasDirection := h.IsAnswer == (link.Pkttype == unix.PACKET_OUTGOING)
		if server == c.address && hasDirection && link.Pkttype != unix.PACKET_OTHERHOST {
			all = append(all, h)
		}
	}
	return all, nil
}

// Offsets in the headers of ARP (RFC 826), IPv4 without options (RFC 791), IPv6 (RFC 8200) and TCP (RFC 9293).
const (
	arpOperation, arpSender, arpTarget                       = 7, 14, 24
	ipv4Protocol, ipv4Source, ipv4Destination, ipv4Payload   = 9, 12, 16, 20
	ipv6NextHeader, ipv6Source, ipv6Destination, ipv6Payload = 6, 8, 24, 40
	ipv4Fragment                                             = 6
	tcpFlags                                                 = 13

	capturedBytes = ipv6Payload + tcpFlags + 1
)

const (
	tcpSYN      = 0x02
	tcpACK      = 0x10
	arpResponse = 2
)

// decodeHandshake decodes a packet that has passed the filter. Every offset is fixed, so no content is invalid.
func decodeHandshake(protocol uint16, packet [capturedBytes]byte) (_ Handshake, server netip.Addr) {
	var source, destination netip.Addr
	tcp := make([]byte, tcpFlags+1)
	switch protocol {
	case unix.ETH_P_ARP:
		source = netip.AddrFrom4([4]byte(packet[arpSender:]))
		destination = netip.AddrFrom4([4]byte(packet[arpTarget:]))
		if packet[arpOperation] == arpResponse {
			tcp[tcpFlags] = tcpACK
		}
	case unix.ETH_P_IP:
		source = netip.AddrFrom4([4]byte(packet[ipv4Source:]))
		destination = netip.AddrFrom4([4]byte(packet[ipv4Destination:]))
		tcp = packet[ipv4Payload:]
	case unix.ETH_P_IPV6:
		source = netip.AddrFrom16([16]byte(packet[ipv6Source:]))
		destination = netip.AddrFrom16([16]byte(packet[ipv6Destination:]))
		tcp = packet[ipv6Payload:]
	}
	from := netip.AddrPortFrom(source, binary.BigEndian.Uint16(tcp))
	to := netip.AddrPortFrom(destination, binary.BigEndian.Uint16(tcp[2:]))
	if tcp[tcpFlags]&tcpACK != 0 {
		return Handshake{Client: to, Port: from.Port(), IsAnswer: true}, source
	}
	return Handshake{Client: from, Port: to.Port()}, destination
}

// filterTest loads a field of a packet, and compares it with a value.
type filterTest struct {
	load  bpf.Instruction
	is    bpf.JumpTest
	value uint32
}

// handshakeFilter returns rules, of which a packet must pass one. They compare only an address's last four bytes.
func handshakeFilter(address netip.Addr) [][]filterTest {
	field := func(offset uint32, size int, is bpf.JumpTest, value uint32) filterTest {
		return filterTest{bpf.LoadAbsolute{Off: offset, Size: size}, is, value}
	}
	protocol := func(number uint32) filterTest {
		return filterTest{bpf.LoadExtension{Num: bpf.ExtProto}, bpf.JumpEqual, number}
	}
	tail := uint32(address.BitLen()/8 - 4)
	withAddress := func(tests []filterTest, offset uint32) []filterTest {
		return append(slices.Clone(tests), field(offset+tail, 4, bpf.JumpEqual, binary.BigEndian.Uint32(address.AsSlice()[tail:])))
	}
	if address.Is6() {
		syn := []filterTest{
			protocol(unix.ETH_P_IPV6), field(ipv6NextHeader, 1, bpf.JumpEqual, unix.IPPROTO_TCP),
			field(ipv6Payload+tcpFlags, 1, bpf.JumpBitsSet, tcpSYN),
		}
		return [][]filterTest{withAddress(syn, ipv6Source), withAddress(syn, ipv6Destination)}
	}
	const noOptions, fragmentOffset = 0x45, 0x1fff
	arp := []filterTest{protocol(unix.ETH_P_ARP)}
	syn := []filterTest{
		protocol(unix.ETH_P_IP), field(ipv4Protocol, 1, bpf.JumpEqual, unix.IPPROTO_TCP),
		field(0, 1, bpf.JumpEqual, noOptions), field(ipv4Fragment, 2, bpf.JumpBitsNotSet, fragmentOffset),
		field(ipv4Payload+tcpFlags, 1, bpf.JumpBitsSet, tcpSYN),
	}
	return [][]filterTest{
		withAddress(syn, ipv4Source), withAddress(syn, ipv4Destination), withAddress(arp, arpSender), withAddress(arp, arpTarget),
	}
}

func attachFilter(socket int, rules [][]filterTest) error {
	var program []bpf.Instruction
	for _, tests := range rules {
		for i, test := range tests {
			toNextRule := uint8(2*(len(tests)-i) - 1)
			program = append(program, test.load, bpf.JumpIf{Cond: test.is, Val: test.value, SkipFalse: toNextRule})
		}
		program = append(program, bpf.RetConstant{Val: capturedBytes})
	}
	raw, err := bpf.Assemble(append(program, bpf.RetConstant{}))
	if err != nil {
		return err
	}
	filter := make([]unix.SockFilter, len(raw))
	for i, r := range raw {
		filter[i] = unix.SockFilter{Code: r.Op, Jt: r.Jt, Jf: r.Jf, K: r.K}
	}
	return unix.SetsockoptSockFprog(socket, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
		&unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
}
