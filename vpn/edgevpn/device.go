package edgevpn

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/link/channel"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"
)

const (
	nicID              = 1    // the only network card of the stack
	queueLength        = 1024 // packets that wait for EdgeVPN; more are lost, as on any card
	maxPendingRequests = 1024 // who waits for an answer; who comes later tries again
	keepaliveIdle      = time.Minute
)

// device is what EdgeVPN takes for its TUN device. Behind it are one address, and a TCP that only this process has.
type device struct {
	ctx     context.Context // Read has none
	packets *channel.Endpoint
	stack   *stack.Stack
	inbound chan connRequest
}

func newDevice(ctx context.Context, address netip.Addr, mtu int) (*device, error) {
	d := &device{
		ctx:     ctx,
		packets: channel.New(queueLength, uint32(mtu), ""),
		stack: stack.New(stack.Options{
			NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol},
			TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol},
		}),
		inbound: make(chan connRequest),
	}
	if err := d.stack.CreateNIC(nicID, d.packets); err != nil {
		return nil, fmt.Errorf("set up a network card in this process: %s", err)
	}
	if err := d.stack.AddProtocolAddress(nicID, tcpip.ProtocolAddress{
		Protocol:          ipv4.ProtocolNumber,
		AddressWithPrefix: tcpip.AddrFrom4(address.As4()).WithPrefix(),
	}, stack.AddressProperties{}); err != nil {
		return nil, fmt.Errorf("take address %s: %s", address, err)
	}
	d.stack.SetRouteTable([]tcpip.Route{{Destination: header.IPv4EmptySubnet, NIC: nicID}})
	forwarder := tcp.NewForwarder(d.stack, 0, maxPendingRequests, d.handleRequest)
	d.stack.SetTransportProtocolHandler(tcp.ProtocolNumber, forwarder.HandlePacket)
	return d, nil
}

// Read returns the next packet for the EdgeVPN network, and nothing when the context has ended: EdgeVPN looks at the
// context next, but would log an error first.
func (d *device) Read(packet []byte) (int, error) {
	next := d.packets.ReadContext(d.ctx)
	if next == nil {
		return 0, nil
	}
	defer next.DecRef()
	view := next.ToView()
	defer view.Release()
	return view.Read(packet)
}

// Write takes one packet from the EdgeVPN network.
func (d *device) Write(packet []byte) (int, error) {
	received := stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: buffer.MakeWithData(packet)})
	defer received.DecRef()
	d.packets.InjectInbound(ipv4.ProtocolNumber, received)
	return len(packet), nil
}

// Close implements io.Closer for EdgeVPN, which calls it when it reads no more.
func (d *device) Close() error {
	d.stack.Destroy()
	return nil
}

// dial connects to a machine of the EdgeVPN network.
func (d *device) dial(ctx context.Context, to netip.AddrPort) (stream, error) {
	return gonet.DialContextTCP(ctx, d.stack, tcpip.FullAddress{
		NIC: nicID, Addr: tcpip.AddrFrom4(to.Addr().As4()), Port: to.Port(),
	}, ipv4.ProtocolNumber)
}

// connRequest is a machine of the EdgeVPN network that wants a connection, and waits for an answer or a refusal.
type connRequest struct {
	port    uint16
	request *tcp.ForwarderRequest
}

func (d *device) handleRequest(request *tcp.ForwarderRequest) {
	select {
	case d.inbound <- connRequest{request.ID().LocalPort, request}:
	case <-d.ctx.Done():
		request.Complete(true)
	}
}

func (c connRequest) refuse() { c.request.Complete(true) }

func (c connRequest) accept() (stream, error) {
	var queue waiter.Queue
	endpoint, err := c.request.CreateEndpoint(&queue)
	c.request.Complete(err != nil)
	if err != nil {
		return nil, errors.New(err.String())
	}
	// A machine that lost its power says no goodbye, and its connection would stay for ever.
	endpoint.SocketOptions().SetKeepAlive(true)
	idle := tcpip.KeepaliveIdleOption(keepaliveIdle)
	if err := endpoint.SetSockOpt(&idle); err != nil {
		endpoint.Close()
		return nil, errors.New(err.String())
	}
	return gonet.NewTCPConn(&queue, endpoint), nil
}
