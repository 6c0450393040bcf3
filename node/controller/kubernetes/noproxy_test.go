package kubernetes

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
)

func onLANs(address string, lans ...string) site.Facts {
	return site.Facts{VPN: controllertest.Underlay(address), LANs: controllertest.Prefixes(lans...)}
}

func TestNoProxy_CoversEveryLANOfTheSite(t *testing.T) {
	s := controllertest.NewLANSite(t)
	s.Publish("m1", onLANs("10.0.0.1", "10.0.0.0/8", "172.17.0.0/16"))
	s.Publish("m2", onLANs("192.168.2.1", "192.168.2.0/24"))
	for name, f := range map[string]site.Facts{
		"w1": onLANs("10.7.0.1", "10.0.0.0/8"),
		"w2": onLANs("192.168.3.1", "192.168.3.0/24"),
		"w3": onLANs("2001:db8::1", "2001:db8::/64"),
	} {
		s.Join(name, roles.Worker)
		s.Publish(name, f)
	}
	require.ElementsMatch(t, controllertest.Prefixes("10.0.0.0/8", "192.168.2.0/24", "192.168.3.0/24", "2001:db8::/64"),
		noProxyLANs(s.SnapshotOf("m1")))
}

func TestNoProxy_TakesOneNarrowNetworkFromAWorker(t *testing.T) {
	s := controllertest.NewLANSite(t)
	for name, f := range map[string]site.Facts{
		"wide":    onLANs("198.51.100.1", "0.0.0.0/0"),
		"wide6":   onLANs("2001:db8::1", "::/0"),
		"nested":  onLANs("192.168.3.1", "192.168.0.0/16", "192.168.3.0/24", "192.168.3.0/25"),
		"removed": onLANs("203.0.113.1", "203.0.113.0/24"),
	} {
		s.Join(name, roles.Worker)
		s.Publish(name, f)
	}
	s.Put(roles.RemovedKey(s.ID("removed")), roles.Removed{})
	require.ElementsMatch(t, controllertest.Prefixes("198.51.0.0/16", "2001:db8::/48", "192.168.3.0/25"), noProxyLANs(s.SnapshotOf("m1")))
}

func TestNoProxy_LaterWorkersDisplaceNoNetwork(t *testing.T) {
	s := controllertest.NewLANSite(t)
	for i := range maxWorkerLANs + 2 {
		name := fmt.Sprintf("w%d", i)
		s.Join(name, roles.Worker)
		s.Publish(name, onLANs(fmt.Sprintf("192.168.%d.1", i), fmt.Sprintf("192.168.%d.0/24", i)))
	}
	s.Join("m3", roles.MasterHA)
	s.Publish("m3", onLANs("10.0.0.1", "10.0.0.0/24"))

	all := noProxyLANs(s.SnapshotOf(fmt.Sprintf("w%d", maxWorkerLANs+1)))
	require.Len(t, all, maxWorkerLANs+2)
	require.Contains(t, all, netip.MustParsePrefix("192.168.0.0/24"), "the first worker's")
	require.Contains(t, all, netip.MustParsePrefix("10.0.0.0/24"), "a master's")
	require.Contains(t, all, netip.MustParsePrefix(fmt.Sprintf("192.168.%d.0/24", maxWorkerLANs+1)), "its own")
}
