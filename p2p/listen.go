package p2p

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"

	"github.com/libp2p/go-libp2p"
	"github.com/libp2p/go-libp2p/core/connmgr"
	"github.com/libp2p/go-libp2p/core/control"
	libp2phost "github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/transport"
	"github.com/libp2p/go-libp2p/p2p/muxer/yamux"
	"github.com/libp2p/go-libp2p/p2p/net/swarm"
	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/identity"
)

// identifyVersion is the protocol version that libp2p's identify reports.
const identifyVersion = "muster/1"

// portAttempts bounds the search for a port that is free for both UDP and TCP.
const portAttempts = 16

// listenOnPort calls listen with port or, if port is 0, with one that is free for both transports.
func listenOnPort(port int, listen func(port int) error) error {
	if port != 0 {
		return listen(port)
	}
	var err error
	for range portAttempts {
		if port, err = freeTCPPort(); err != nil {
			return err
		}
		if err = listen(port); !errors.Is(err, syscall.EADDRINUSE) {
			return err
		}
	}
	return err
}

func freeTCPPort() (int, error) {
	l, err := net.Listen("tcp", ":0")
	if err != nil {
		return 0, err
	}
	return l.Addr().(*net.TCPAddr).Port, l.Close()
}

// listen creates the libp2p host with its admission gate, and the relay.
func listen(h *Host, cfg HostConfig, port int) error {
	var err error
	if h.resources, err = newResourceManager(); err != nil {
		return err
	}
	var upgrader transport.Upgrader
	inner, err := libp2p.New(
		libp2p.Identity(cfg.Identity.PrivateKey()),
		libp2p.NoListenAddrs,
		admittingTransports(h.gate, &upgrader),
		libp2p.Security(string(tlsProtocol), h.gate.newTLSTransport), // the only security transport for TCP
		libp2p.Muxer(yamux.ID, muxer{yamux.DefaultTransport}),
		libp2p.ResourceManager(h.resources),
		// No trimming: package discovery closes idle connections.
		libp2p.ConnectionManager(connmgr.NullConnMgr{}),
		libp2p.ConnectionGater(hostGater{h}),
		libp2p.AddrsFactory(h.paths.filterAdvertised),
		libp2p.WithDialTimeout(DialTimeout),
		libp2p.SwarmOpts(swarm.WithDialRanker(h.gate.dialRanker.rank)),
		libp2p.UserAgent(identifyVersion),
		libp2p.ProtocolVersion(identifyVersion),
		// Disable protocols that cause idle traffic or that no member needs. libp2p's built-in relay would bypass the
		// gate; see startRelay.
		libp2p.Ping(false),
		libp2p.DisableRelay(),
		libp2p.DisableIdentifyAddressDiscovery(),
		libp2p.ForceReachabilityPublic(),
		libp2p.DisableMetrics(),
		// Failed dials at an air-gapped site must not disable UDP or IPv6.
		libp2p.UDPBlackHoleSuccessCounter(nil),
		libp2p.IPv6BlackHoleSuccessCounter(nil),
	)
	if err != nil {
		return err
	}
	h.inner = inner
	circuits, err := addCircuitTransport(nodeOnlyHost{inner, h}, upgrader, h.gate)
	if err != nil {
		return errors.Join(err, inner.Close())
	}
	closeHost := inner.Close
	if !cfg.Network.IsZero() {
		if h.relay, err = startRelay(inner, circuits, relayACL{h}); err != nil {
			return errors.Join(err, inner.Close())
		}
		closeHost = func() error { return errors.Join(h.relay.Close(), inner.Close()) }
		if err := Listen(inner, cfg.Listen, port); err != nil {
			return errors.Join(err, closeHost())
		}
	}
	// This comes last, because closing the host to try another port would also close cfg.RelayListener.
	if err := addCallTransport(h, cfg, upgrader); err != nil {
		return errors.Join(err, closeHost())
	}
	return nil
}

// Listen makes a libp2p host listen with both transports on port, on the given addresses or, if there are none, on all.
// It fails if a given address is unavailable.
func Listen(inner libp2phost.Host, addrs []netip.Addr, port int) error {
	optional := len(addrs) == 0
	if optional {
		addrs = []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()}
	}
	listening := 0
	var errs []error
	for _, addr := range addrs {
		err := inner.Network().Listen(address.Transports(addr, port)[0])
		if err == nil {
			err = inner.Network().Listen(address.Transports(addr, port)[1])
		}
		if err != nil && strings.Contains(err.Error(), syscall.EADDRINUSE.Error()) {
			err = syscall.EADDRINUSE // libp2p does not wrap the error
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("listen on %s: %w", netip.AddrPortFrom(addr, uint16(port)), err))
			continue
		}
		listening++
	}
	// Tolerate a kernel without IPv6 or without IPv4.
	if optional && listening > 0 &&
		!slices.ContainsFunc(errs, func(err error) bool { return errors.Is(err, syscall.EADDRINUSE) }) {
		return nil
	}
	return errors.Join(errs...)
}

// hostGater blocks dials to revoked peers and hidden addresses. Inbound connections are left to the gate, which has
// more information.
type hostGater struct{ h *Host }

var _ connmgr.ConnectionGater = hostGater{}

func (g hostGater) InterceptPeerDial(p peer.ID) bool {
	return g.h.statusOf(p) != identity.StatusRevoked
}

func (g hostGater) InterceptAddrDial(_ peer.ID, addr multiaddr.Multiaddr) bool {
	return !g.h.paths.isHidden(addr, true)
}

func (g hostGater) InterceptAccept(network.ConnMultiaddrs) bool { return true }

func (g hostGater) InterceptSecured(network.Direction, peer.ID, network.ConnMultiaddrs) bool {
	return true
}

func (g hostGater) InterceptUpgraded(network.Conn) (allow bool, reason control.DisconnectReason) {
	return true, 0
}
