package libvirt

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

func siteWithRoutes(prefixes ...string) Site {
	site := Site{Name: "lab"}
	for _, prefix := range prefixes {
		site.Routes = append(site.Routes, Route{netip.MustParsePrefix(prefix), "eth0"})
	}
	return site
}

func TestChooseNetwork_DerivesSubnetFromVIP(t *testing.T) {
	site := siteWithRoutes("0.0.0.0/0", "128.0.0.0/1", "192.168.2.0/24")
	site.Routes = append(site.Routes, Route{netip.MustParsePrefix("192.168.1.0/24"), site.bridge()})
	var err error
	site.Network, err = site.ChooseNetwork(netip.MustParseAddr("192.168.1.12"))
	require.NoError(t, err)
	require.Equal(t, "192.168.1.0/24", site.Network.Subnet.String())
	machines := site.Machines(2)
	require.Equal(t, "192.168.1.11", machines[0].Address.String())
	require.Equal(t, "192.168.1.13", machines[1].Address.String())
	require.NotContains(t, site.networkXML(), "'192.168.1.12'")
}

func TestChooseNetwork_RefusesRoutedSubnet(t *testing.T) {
	for _, route := range []string{"192.168.1.0/24", "192.168.0.0/16", "192.168.1.7/32"} {
		_, err := siteWithRoutes(route).ChooseNetwork(netip.MustParseAddr("192.168.1.110"))
		require.ErrorIs(t, err, ErrSubnetInUse, route)
	}
	_, err := siteWithRoutes("192.168.0.0/16").ChooseNetwork(netip.Addr{})
	require.ErrorIs(t, err, ErrSubnetInUse)
}

func TestChooseNetwork_RefusesUnusableVIP(t *testing.T) {
	for _, vip := range []string{"10.0.1.0", "10.0.1.1", "10.0.1.255", "fd00::10"} {
		_, err := siteWithRoutes().ChooseNetwork(netip.MustParseAddr(vip))
		require.Error(t, err, vip)
	}
}

func TestChooseNetwork_TakesFirstFreeSubnetWithoutVIP(t *testing.T) {
	network, err := siteWithRoutes().ChooseNetwork(netip.Addr{})
	require.NoError(t, err)
	require.Equal(t, testNetwork, network)
	network, err = siteWithRoutes("192.168.177.0/24").ChooseNetwork(netip.Addr{})
	require.NoError(t, err)
	require.Equal(t, "192.168.178.200", network.VIP.String())
}

func TestLibvirt_DoesNotStartNetworkOnRoutedSubnet(t *testing.T) {
	h := newFakeHypervisor()
	site := h.site("v1")
	require.NoError(t, site.Up(t.Context(), 1))
	require.NoError(t, h.remove("active network muster-lab")) // the host has rebooted, in another LAN
	site.Routes = []Route{{testNetwork.Subnet, "wlan0"}}
	require.ErrorIs(t, site.Up(t.Context(), 1), ErrSubnetInUse)
	require.NotContains(t, h.objects, "active network muster-lab")
}
