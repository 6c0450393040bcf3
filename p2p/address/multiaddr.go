// Package address parses and formats node addresses: libp2p multiaddrs, and the host:port form that users write. It
// does no I/O.
package address

import (
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"
)

// IP returns the IP address that addr begins with, without its zone. The result is invalid if addr begins with anything
// else, such as a DNS name.
func IP(addr multiaddr.Multiaddr) netip.Addr {
	ip, err := manet.ToIP(addr)
	if err != nil {
		return netip.Addr{}
	}
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}

// HostPort returns addr in the host:port form of [ParseBootstrap]. It returns "" if addr lacks an IP address or port,
// is relayed, or is link-local.
func HostPort(addr multiaddr.Multiaddr) string {
	ip := IP(addr)
	if !ip.IsValid() || ip.IsLinkLocalUnicast() || IsCircuit(addr) {
		return ""
	}
	for _, transport := range []int{multiaddr.P_UDP, multiaddr.P_TCP} {
		if port, err := addr.ValueForProtocol(transport); err == nil {
			return net.JoinHostPort(ip.String(), port)
		}
	}
	return ""
}

func WithIP(ip netip.Addr, rest multiaddr.Multiaddr) (multiaddr.Multiaddr, error) {
	kind := "/ip4/"
	if ip.Is6() {
		kind = "/ip6/"
	}
	return multiaddr.NewMultiaddr(kind + ip.WithZone("").String() + rest.String())
}

// Transports returns the QUIC and the TCP multiaddr for an IP address and port.
func Transports(addr netip.Addr, port int) [2]multiaddr.Multiaddr {
	ip := "/ip4/"
	if addr.Is6() {
		ip = "/ip6/"
	}
	base := ip + addr.String()
	number := strconv.Itoa(port)
	return [2]multiaddr.Multiaddr{
		multiaddr.StringCast(base + "/udp/" + number + "/quic-v1"),
		multiaddr.StringCast(base + "/tcp/" + number),
	}
}

// DialForms expands a bare /udp address into its QUIC and TCP forms. It returns any other address unchanged.
func DialForms(addr multiaddr.Multiaddr) []multiaddr.Multiaddr {
	host, isPort := strings.CutSuffix(addr.String(), "/quic-v1")
	if isPort || !strings.Contains(host, "/udp/") {
		return []multiaddr.Multiaddr{addr}
	}
	return []multiaddr.Multiaddr{
		multiaddr.StringCast(host + "/quic-v1"),
		multiaddr.StringCast(strings.Replace(host, "/udp/", "/tcp/", 1)),
	}
}

// IsQUIC reports whether addr is a QUIC address. A node needs QUIC to tell whether a probe reached the node itself or
// another node with the same key, because a TCP probe disconnects before admission sees it.
func IsQUIC(addr multiaddr.Multiaddr) bool {
	_, err := addr.ValueForProtocol(multiaddr.P_QUIC_V1)
	return err == nil
}

// IsCircuit reports whether addr goes through a relay.
func IsCircuit(addr multiaddr.Multiaddr) bool {
	_, err := addr.ValueForProtocol(multiaddr.P_CIRCUIT)
	return err == nil
}

// CircuitVia returns the address for dialling a peer through relay.
func CircuitVia(relay peer.ID) multiaddr.Multiaddr {
	return multiaddr.StringCast("/p2p/" + relay.String() + "/p2p-circuit")
}

// CallVia returns the address for calling a machine through the relay with the given spec (package relay), which
// must not be empty. libp2p has no protocol for such an address and refuses a circuit on top of /p2p-circuit, so the
// spec is stored in /http-path, which libp2p neither resolves nor interprets.
func CallVia(relaySpec string) multiaddr.Multiaddr {
	return multiaddr.StringCast("/http-path/" + url.QueryEscape(relaySpec))
}

// IsCall reports whether addr begins with the result of [CallVia].
func IsCall(addr multiaddr.Multiaddr) bool {
	return len(addr) > 0 && addr[0].Code() == multiaddr.P_HTTP_PATH
}
