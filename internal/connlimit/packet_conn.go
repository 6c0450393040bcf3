package connlimit

import (
	"context"
	"net"
)

// ListenPacket listens on UDP and drops packets from addresses that are not allowed. A caller that does slow work for a
// packet should hold a slot; see [Limiter.Acquire].
func (l *Limiter) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	inner, err := new(net.ListenConfig).ListenPacket(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return packetConn{inner, l}, nil
}

type packetConn struct {
	net.PacketConn
	limiter *Limiter
}

// ReadFrom implements net.PacketConn.
func (p packetConn) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		n, from, err := p.PacketConn.ReadFrom(b)
		if err != nil || p.limiter.allow(IPOf(from)) {
			return n, from, err
		}
	}
}
