package iface

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/muster-edge/muster/vpn"
)

func TestProbeRouter_AsksTheRouteThatTheKernelUses(t *testing.T) {
	inNamespace(t, func(lan netlink.Link) error {
		moveToNeighbour(t, "192.168.1.1/24", "fe80::1/64")
		addDefault := func(link netlink.Link, gateway string, metric int) {
			route := netlink.Route{LinkIndex: link.Attrs().Index, Gw: net.ParseIP(gateway), Priority: metric}
			if gateway == "" {
				route.Dst = &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)}
			}
			require.NoError(t, netlink.RouteAdd(&route))
		}
		addLinkWithoutARP := func(name string) netlink.Link {
			link := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name}, PeerName: name + "-peer"}
			require.NoError(t, netlink.LinkAdd(link))
			require.NoError(t, netlink.LinkSetARPOff(link))
			require.NoError(t, netlink.LinkSetUp(link))
			return link
		}
		probe := func() error { return ProbeRouter(t.Context(), vpn.IPv4) }

		require.ErrorContains(t, probe(), "no IPv4 default route")
		addDefault(addLinkWithoutARP("muster0"), "", 50)
		require.ErrorContains(t, probe(), "no IPv4 default route", "the mesh is no uplink")
		addDefault(lan, "", 40)
		require.ErrorContains(t, probe(), "no gateway")
		addDefault(lan, "192.168.1.1", 30)
		require.NoError(t, probe())
		addDefault(lan, "192.168.1.245", 20)
		require.ErrorContains(t, probe(), "192.168.1.245")
		addDefault(addLinkWithoutARP("wwan0"), "", 10)
		require.ErrorIs(t, probe(), ErrNotEthernet)

		addDefault(lan, "fe80::1", 10)
		err := ProbeRouter(t.Context(), vpn.IPv6)
		for try := 0; err != nil && try < 10; try++ { // IPv6 starts a moment after the link
			err = ProbeRouter(t.Context(), vpn.IPv6)
		}
		return err
	})
}
