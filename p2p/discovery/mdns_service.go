package discovery

import (
	"net"
	"net/netip"

	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/p2p/address"
)

// OpenMulticast is for what is no node and has something to say on the machine's LANs all the same: a service on that
// port of every address. Who only asks gives any port but 0.
func OpenMulticast(port uint16) (Multicast, error) { return openMulticast(wildcardPort(port)) }

// wildcardPort is a port on all addresses of this machine.
type wildcardPort uint16

func (port wildcardPort) LocalAddrs() []multiaddr.Multiaddr {
	own, err := net.InterfaceAddrs()
	if err != nil {
		return nil // looked at again soon
	}
	var addrs []multiaddr.Multiaddr
	for _, a := range own {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil {
			addrs = append(addrs, address.Transports(prefix.Addr(), int(port))[0])
		}
	}
	return addrs
}
