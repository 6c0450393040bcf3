package iface

import (
	"context"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/vpn"
)

// ProbeRouter asks the default router of an address family, with ARP or NDP. Of several default routes it takes the one
// that the kernel uses. It returns nil if the router answers within [StandardProbe], and [ErrNotEthernet] if the route
// leads through a link that has no router to ask, such as PPP or a tunnel.
func ProbeRouter(ctx context.Context, family vpn.Family) error {
	route, link, err := vpn.DefaultRoute(family)
	if err != nil {
		return err
	}
	router, hasRouter := netip.AddrFromSlice(route.Gw)
	switch {
	case len(link.HardwareAddr) != macSize, link.RawFlags&unix.IFF_NOARP != 0:
		return ErrNotEthernet
	case !hasRouter:
		return fmt.Errorf("the %s default route on %s has no gateway", family, link.Name)
	case !Responds(ctx, link.Name, router.Unmap(), StandardProbe):
		return fmt.Errorf("the gateway %s on %s does not answer", router.Unmap(), link.Name)
	}
	return nil
}
