package discovery

import (
	"net"
	"net/netip"

	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/p2p/address"
)

// OpenMulticast opens multicast DNS for a service that is not a node and listens on port on every address. A client
// that only queries may pass any port except 0.
func OpenMulticast(port uint16) (Multicast, error) { return openMulticast(wildcardPort(port)) }

// wildcardPort is a port on all addresses of this machine.
type wildcardPort uint16

func (port wildcardPort) LocalAddrs() []multiaddr.Multiaddr {
	own, err := net.InterfaceAddrs()
	if err != nil {
		return nil // retried at the next refresh
	}
	var addrs []multiaddr.Multiaddr
	for _, a := range own {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			addrs = append(addrs, address.Transports(prefix.Addr(), int(port))[0])
		}
	}
	return addrs
}
