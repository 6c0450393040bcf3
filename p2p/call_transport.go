package p2p

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/transport"
	"github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"

	"github.com/muster-edge/muster/p2p/address"
)

// RelayDialer calls machines through relays; relay.Client implements it.
type RelayDialer interface {
	// Call returns an unauthenticated byte stream. relaySpec is the argument of [address.CallVia].
	Call(ctx context.Context, relaySpec string, machine peer.ID) (net.Conn, error)
}

// inboundCall is the address of every accepted call. A caller's own address is unknown.
var inboundCall = address.CallVia("relay")

// callTransport treats a call through a relay (package relay) like a TCP connection: TLS, admission and then yamux.
//
// Calls bypass the resource manager and the pre-authentication slots, both of which count by IP address and would treat
// all calls as one client. A relay could then block the site's own connections, and a laptop could call only ten sites
// per second. The relay listener limits the number and rate of calls instead.
type callTransport struct {
	dialer   RelayDialer
	listener net.Listener
	upgrader transport.Upgrader
}

// addCallTransport lets a host dial or accept calls, if cfg asks for either.
func addCallTransport(h *Host, cfg HostConfig, upgrader transport.Upgrader) error {
	if cfg.RelayDialer == nil && cfg.RelayListener == nil {
		return nil
	}
	swarm, ok := h.inner.Network().(transport.TransportNetwork)
	if !ok {
		return errors.New("relay: the network does not support adding transports")
	}
	calls := &callTransport{dialer: cfg.RelayDialer, listener: cfg.RelayListener, upgrader: upgrader}
	err := swarm.AddTransport(&admittingTransport{Transport: calls, gate: h.gate})
	if err == nil && cfg.RelayListener != nil {
		err = swarm.Listen(inboundCall)
	}
	if err != nil {
		return fmt.Errorf("relay: %w", err)
	}
	return nil
}

func (t *callTransport) Protocols() []int { return []int{multiaddr.P_HTTP_PATH} }
func (t *callTransport) Proxy() bool      { return false }

func (t *callTransport) CanDial(addr multiaddr.Multiaddr) bool {
	return t.dialer != nil && address.IsCall(addr) && len(addr) == 1
}

func (t *callTransport) Dial(ctx context.Context, addr multiaddr.Multiaddr, p peer.ID) (transport.CapableConn, error) {
	conn, err := t.dialer.Call(ctx, string(addr[0].RawValue()), p)
	if err != nil {
		return nil, err
	}
	return t.upgrader.Upgrade(ctx, t, callConn{conn, addr}, network.DirOutbound, p, &network.NullScope{})
}

func (t *callTransport) Listen(multiaddr.Multiaddr) (transport.Listener, error) {
	return t.upgrader.UpgradeGatedMaListener(t, callListener{t.listener}), nil
}

type callListener struct{ net.Listener }

func (callListener) Multiaddr() multiaddr.Multiaddr { return inboundCall }

func (l callListener) Accept() (manet.Conn, network.ConnManagementScope, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, nil, err
	}
	return callConn{conn, inboundCall}, &network.NullScope{}, nil
}

type callConn struct {
	net.Conn
	addr multiaddr.Multiaddr
}

func (c callConn) LocalMultiaddr() multiaddr.Multiaddr  { return c.addr }
func (c callConn) RemoteMultiaddr() multiaddr.Multiaddr { return c.addr }
