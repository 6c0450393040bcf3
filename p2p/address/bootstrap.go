package address

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/multiformats/go-multiaddr"
)

// DefaultPort is the UDP and TCP port of the mesh's control plane.
const DefaultPort = 4847

// ParseBootstrap parses a bootstrap address: a multiaddr with an optional trailing /p2p/ID, or host:port, which means
// both QUIC and TCP on that port. Without an ID, the dialer probes the address to learn it. The ID is optional because
// identities are created on first boot, after the image is built, and admission authenticates the peer anyway.
func ParseBootstrap(s string) (multiaddr.Multiaddr, error) {
	s = strings.TrimSpace(s)
	if !strings.HasPrefix(s, "/") {
		return parseHostPort(s)
	}
	addr, err := multiaddr.NewMultiaddr(s)
	if err != nil {
		return nil, errors.New("is not a valid multiaddr")
	}
	return addr, CheckBootstrap(addr)
}

// BootstrapIP returns the IP address of a bootstrap address. The result is invalid if s has a DNS name or does not
// parse.
func BootstrapIP(s string) netip.Addr {
	addr, err := ParseBootstrap(s)
	if err != nil {
		return netip.Addr{}
	}
	return IP(addr)
}

// ParseDHTServer parses the address of a DHT server.
func ParseDHTServer(s string) (peer.AddrInfo, error) {
	info, err := peer.AddrInfoFromString(s)
	if err != nil || len(info.Addrs) == 0 {
		return peer.AddrInfo{},
			fmt.Errorf("invalid DHT server %q: expected a multiaddr with a peer ID, such as "+
				"/dnsaddr/dht.example.org/p2p/ID", s)
	}
	return *info, nil
}

func parseHostPort(s string) (multiaddr.Multiaddr, error) {
	host, port, err := net.SplitHostPort(s)
	if err != nil || host == "" {
		return nil, errors.New("is neither a multiaddr nor host:port")
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return nil, errors.New("has an invalid port (must be 1 to 65535)")
	}
	kind := "dns"
	if ip := net.ParseIP(host); ip != nil {
		kind = "ip6"
		if ip.To4() != nil {
			kind = "ip4"
		}
	}
	// By our convention, /udp without /quic-v1 means both transports.
	addr, err := multiaddr.NewMultiaddr("/" + kind + "/" + host + "/udp/" + port)
	if err != nil {
		return nil, errors.New("has an invalid host")
	}
	return addr, CheckBootstrap(addr)
}

// CheckBootstrap returns an error if no supported transport can dial addr.
func CheckBootstrap(addr multiaddr.Multiaddr) error {
	rest := make([]string, 0, len(addr))
	for _, c := range addr {
		rest = append(rest, c.Protocol().Name)
	}
	if n := len(rest); n > 0 && rest[n-1] == "p2p" {
		rest = rest[:n-1]
	}
	if len(rest) < 2 {
		return errors.New("has no port")
	}
	switch rest[0] {
	case "ip4", "ip6":
	case "dns", "dns4", "dns6":
		if !isHostname(addr[0].Value()) {
			return errors.New("has an invalid host")
		}
	default:
		return fmt.Errorf("starts with /%s instead of an IP address or DNS name", rest[0])
	}
	switch strings.Join(rest[1:], "/") {
	case "udp", "tcp", "udp/quic-v1":
		return nil
	}
	return errors.New("is neither QUIC (/udp/PORT/quic-v1) nor TCP (/tcp/PORT)")
}

func isHostname(name string) bool { return len(name) <= 253 && hostnamePattern.MatchString(name) }

var hostnamePattern = regexp.MustCompile(`^[a-zA-Z0-9_.-]+$`)
