package netboot

import (
	"errors"
	"fmt"
	"net"

	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"
	"github.com/mdlayher/packet"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// broadcastConn are what machines without an address ask a DHCP server on one card. They are read beside UDP port 67,
// as tcpdump does: a DHCP server on this machine (dnsmasq, libvirt, NetworkManager) may keep the port to itself, and
// without that server the machines would get no address.
type broadcastConn struct {
	net.PacketConn                // reads what comes to the port
	sender         net.PacketConn // the same socket: sends from the server's address
}

func listenBroadcasts(iface Interface) (broadcastConn, error) {
	link, err := net.InterfaceByName(iface.Name)
	if err != nil {
		return broadcastConn{}, err
	}
	// Without a filter each packet of the card would come here, those of the images that it serves, too.
	filter, err := bpf.Assemble(broadcastFilter(dhcpPort))
	if err != nil {
		return broadcastConn{}, err
	}
	socket, err := packet.Listen(link, packet.Datagram, unix.ETH_P_IP, &packet.Config{Filter: filter})
	if err != nil {
		return broadcastConn{}, fmt.Errorf("listen for machines on %s: %w", iface.Name, err)
	}
	local := &net.UDPAddr{IP: iface.Address.Addr().AsSlice(), Port: dhcpPort}
	return broadcastConn{
		nclient4.NewBroadcastUDPConn(socket, &net.UDPAddr{Port: dhcpPort}), nclient4.NewBroadcastUDPConn(socket, local),
	}, nil
}

// ReadFrom returns [net.ErrClosed] as every other connection does: this kind of socket says EBADF.
func (b broadcastConn) ReadFrom(data []byte) (int, net.Addr, error) {
	n, from, err := b.PacketConn.ReadFrom(data)
	if errors.Is(err, unix.EBADF) {
		err = net.ErrClosed
	}
	return n, from, err
}

// WriteTo sends to everybody on the card, for who asked has no address.
func (b broadcastConn) WriteTo(data []byte, to net.Addr) (int, error) {
	return b.sender.WriteTo(data, to)
}

// broadcastFilter is a program that takes UDP packets to a port and the address 255.255.255.255. Offsets are those of
// RFC 791 and RFC 768.
func broadcastFilter(port uint32) []bpf.Instruction {
	return []bpf.Instruction{
		bpf.LoadAbsolute{Off: 9, Size: 1},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: unix.IPPROTO_UDP, SkipTrue: 6},
		bpf.LoadAbsolute{Off: 16, Size: 4},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: 0xffffffff, SkipTrue: 4},
		bpf.LoadMemShift{Off: 0}, // the header's length
		bpf.LoadIndirect{Off: 2, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: port, SkipTrue: 1},
		bpf.RetConstant{Val: 1 << 16},
		bpf.RetConstant{Val: 0},
	}
}
