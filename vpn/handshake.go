package vpn

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/netip"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// Two handshakes that cross leave both ends with half of each, which WireGuard mends
// only after seconds; and finding a path makes both ends begin at the same moment. So
// the end with the smaller key leads, and the other gives it time.
const (
	// initiatorGrace is also what a handshake that is under way gets: the answer to it
	// would be lost to a peer that was made anew, and WireGuard takes no other from the
	// same peer within 20 ms.
	initiatorGrace = 250 * time.Millisecond
	responderGrace = time.Second // four ways of the worst of links
)

// isInitiator tells whether this node begins the handshakes with a peer. The caller holds v.mu.
func (v *VPN) isInitiator(peer wgtypes.Key) bool {
	own := v.applied.PrivateKey.PublicKey()
	return bytes.Compare(own[:], peer[:]) < 0
}

// setEndpoint makes the device send a peer's packets to an endpoint. Where there is no
// handshake yet, insist has to be called after the time that it returns, else zero.
func (v *VPN) setEndpoint(ctx context.Context, p Peer, to netip.AddrPort) (grace time.Duration, err error) {
	v.mu.Lock()
	grace, err = v.setEndpointLocked(p, to)
	v.mu.Unlock()
	if err == nil && grace != responderGrace {
		triggerHandshake(ctx, p.Address)
	}
	return grace, err
}

func (v *VPN) setEndpointLocked(p Peer, to netip.AddrPort) (grace time.Duration, err error) {
	prev, pending, err := v.handshakePending(p)
	if err != nil {
		return 0, err
	}
	initiator := v.isInitiator(p.PublicKey)
	if pending && initiator && prev != to {
		return initiatorGrace, v.recreatePeer(p, to)
	}
	err = v.control.ConfigureDevice(v.name, wgtypes.Config{Peers: []wgtypes.PeerConfig{
		{PublicKey: p.PublicKey, UpdateOnly: true, Endpoint: net.UDPAddrFromAddrPort(to)},
	}})
	switch {
	case err != nil:
		return 0, fmt.Errorf("set endpoint of %s: %w", p.ID, err)
	case !pending:
		return 0, nil
	case initiator:
		return initiatorGrace, nil
	}
	return responderGrace, nil
}

// retryHandshake begins another handshake with a peer that is still without one.
func (v *VPN) retryHandshake(ctx context.Context, p Peer, to netip.AddrPort) error {
	v.mu.Lock()
	prev, pending, err := v.handshakePending(p)
	again := err == nil && pending && prev == to
	if again {
		err = v.recreatePeer(p, to)
	}
	v.mu.Unlock()
	if again {
		triggerHandshake(ctx, p.Address)
	}
	return err
}

// resetPeer makes a peer anew that had a session, and begins a handshake with it.
func (v *VPN) resetPeer(ctx context.Context, p Peer) error {
	v.mu.Lock()
	to, pending, err := v.handshakePending(p)
	if err == nil && !pending && to.IsValid() {
		err = v.recreatePeer(p, to)
	}
	v.mu.Unlock()
	if err == nil {
		triggerHandshake(ctx, p.Address)
	}
	return err
}

// handshakePending tells whether the device has a peer without a handshake, and the peer's endpoint. The caller holds v.mu.
func (v *VPN) handshakePending(p Peer) (endpoint netip.AddrPort, pending bool, err error) {
	current, err := v.control.Device(v.name)
	if err != nil {
		return endpoint, false, fmt.Errorf("read VPN device %s: %w", v.name, err)
	}
	for _, c := range current.Peers {
		if c.PublicKey == p.PublicKey {
			return endpointOf(c), c.LastHandshakeTime.IsZero(), nil
		}
	}
	return endpoint, false, nil
}

// recreatePeer makes a peer anew, since WireGuard begins a handshake with a peer at most every five seconds (RekeyTimeout),
// wherever that peer is now. Packets that wait for the handshake are lost. The caller holds v.mu.
func (v *VPN) recreatePeer(p Peer, to netip.AddrPort) error {
	err := v.control.ConfigureDevice(v.name, wgtypes.Config{Peers: []wgtypes.PeerConfig{
		{PublicKey: p.PublicKey, Remove: true},
		{
			PublicKey: p.PublicKey, Endpoint: net.UDPAddrFromAddrPort(to),
			ReplaceAllowedIPs: true, AllowedIPs: []net.IPNet{hostRoute(p.Address)},
		},
	}})
	if err != nil {
		return fmt.Errorf("make peer %s anew: %w", p.ID, err)
	}
	return nil
}

// endpointOf is where the device sends a peer's packets; invalid: nowhere yet.
func endpointOf(p wgtypes.Peer) netip.AddrPort {
	if p.Endpoint == nil {
		return netip.AddrPort{}
	}
	at := p.Endpoint.AddrPort()
	return netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
}

// triggerHandshake sends one empty datagram to the discard port, which makes WireGuard
// start a handshake. Whether it arrives is the handshake's to tell.
func triggerHandshake(ctx context.Context, to netip.Addr) {
	var d net.Dialer
	c, err := d.DialContext(ctx, "udp", netip.AddrPortFrom(to, 9).String())
	if err != nil {
		return
	}
	_, _ = c.Write([]byte{0})
	_ = c.Close()
}
