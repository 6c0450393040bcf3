package network

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

func prefixes(texts ...string) []netip.Prefix {
	all := make([]netip.Prefix, len(texts))
	for i, text := range texts {
		all[i] = netip.MustParsePrefix(text)
	}
	return all
}

func TestChooseLANAddress_AvoidsAddressClaimedByPeers(t *testing.T) {
	links := prefixes("10.0.2.15/24", "192.168.56.11/24")
	others := func(a netip.Addr) bool { return a == links[0].Addr() }
	address, err := ChooseLANAddress(links, netip.Addr{}, others)
	require.NoError(t, err)
	require.Equal(t, links[1].Addr(), address)
	address, err = ChooseLANAddress(links[:1], netip.Addr{}, others)
	require.NoError(t, err)
	require.Equal(t, links[0].Addr(), address, "there is no other")
}

func neverClaimed(netip.Addr) bool { return false }

func TestChooseLANAddress_PrefersKnownAddress(t *testing.T) {
	six, first, second := netip.MustParsePrefix("2001:db8::5/64"), netip.MustParsePrefix("192.168.1.5/24"),
		netip.MustParsePrefix("192.168.2.5/24")
	for name, c := range map[string]struct {
		links []netip.Prefix
		known string
		want  string
	}{
		"the first of IPv4":            {[]netip.Prefix{six, first, second}, "", "192.168.1.5"},
		"what Kubernetes knows":        {[]netip.Prefix{six, first, second}, "192.168.2.5", "192.168.2.5"},
		"what it knows is gone":        {[]netip.Prefix{first, second}, "192.168.1.9", "192.168.1.5"},
		"nothing but IPv6":             {[]netip.Prefix{six}, "192.168.1.9", "2001:db8::5"},
		"IPv6 that Kubernetes knows":   {[]netip.Prefix{first, six}, "2001:db8::5", "2001:db8::5"},
		"an address of an outer world": {[]netip.Prefix{first}, "10.1.0.1", "192.168.1.5"},
	} {
		t.Run(name, func(t *testing.T) {
			known, _ := netip.ParseAddr(c.known)
			got, err := ChooseLANAddress(c.links, known, neverClaimed)
			require.NoError(t, err)
			require.Equal(t, c.want, got.String())
		})
	}
	_, err := ChooseLANAddress(nil, first.Addr(), neverClaimed)
	require.Error(t, err)
}

func TestCheckPodEgress_WarnsOnlyOfIPv4PodsOnIPv6OnlyMachine(t *testing.T) {
	ipv6, k3s := prefixes("fd00::1/64"), roles.Policy{Kubernetes: true}
	require.Equal(t, condition.PodEgressUnavailable, checkPodEgress(ipv6, k3s).Code)
	require.Zero(t, checkPodEgress(prefixes("fd00::1/64", "192.168.1.5/24"), k3s))
	require.Zero(t, checkPodEgress(nil, k3s))
	require.Zero(t, checkPodEgress(ipv6, roles.Policy{}))
	require.Zero(t, checkPodEgress(ipv6, roles.Policy{Kubernetes: true, Pods: netip.MustParsePrefix("fd42::/56")}))
}
