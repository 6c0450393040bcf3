package network

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/vpn"
)

func TestSiteLinks_AreDownWithoutCarrierTowardsPeers(t *testing.T) {
	link := func(name string, hasCarrier bool, prefixes ...string) vpn.Link {
		return vpn.Link{Name: name, HasCarrier: hasCarrier, Prefixes: controllertest.Prefixes(prefixes...)}
	}
	peers := []netip.Addr{netip.MustParseAddr("192.0.2.2"), netip.MustParseAddr("198.51.100.1"), {}}
	lan, modem := link("eth0", true, "192.0.2.1/24"), link("wwan0", true, "198.51.100.1/24")
	spare := link("eth1", false)

	var s siteLinks
	for _, step := range []struct {
		name  string
		links []vpn.Link
		want  []string
	}{
		{"no links", nil, nil},
		{"booted without a cable", []vpn.Link{link("eth0", false), spare}, []string{"eth0", "eth1"}},
		{"peers may be routed", []vpn.Link{link("eth0", false), modem}, nil},
		{"an unused NIC", []vpn.Link{lan, spare, modem}, nil},
		{"unplugged", []vpn.Link{link("eth0", false, "192.0.2.1/24"), spare, modem}, []string{"eth0"}},
		{"the address is removed too", []vpn.Link{link("eth0", false), spare, modem}, []string{"eth0"}},
		{"the NIC is gone", []vpn.Link{modem}, []string{"eth0"}},
		{"plugged into another NIC", []vpn.Link{link("eth0", false), link("eth1", true, "192.0.2.1/24")}, nil},
	} {
		require.Equal(t, step.want, s.down(step.links, peers), step.name)
	}
}
