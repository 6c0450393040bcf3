package connlimit

import (
	"context"
	"net"
)

// ListenPacket listens on UDP behind the door: packets of those who may not come are gone. What is done for a packet
// and takes time needs a place, see [Door.Enter].
func (d *Door) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	inner, err := new(net.ListenConfig).ListenPacket(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return packets{inner, d}, nil
}

type packets struct {
	net.PacketConn
	door *Door
}

// ReadFrom implements net.PacketConn.
func (p packets) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		n, from, err := p.PacketConn.ReadFrom(b)
		if err != nil || p.door.may(AddressOf(from)) {
			return n, from, err
		}
	}
}
