package network

import (
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/vpn"
)

// loneMachine has no site and no peers.
type loneMachine struct{ facts site.Facts }

func (m loneMachine) Own() site.Facts              { return m.facts }
func (loneMachine) Get(peer.ID) (site.Facts, bool) { return site.Facts{}, false }
func (loneMachine) LedgerState() roles.State       { return roles.State{} }

// newLocalAddresses returns the LocalAddresses of a machine that has no site and the given facts.
func newLocalAddresses(t *testing.T, text string, own site.Facts) *LocalAddresses {
	t.Helper()
	file := filepath.Join(t.TempDir(), "config.yaml")
	require.NoError(t, os.WriteFile(file, []byte("#cloud-config\np2p:\n  network_token: x\n"+text), 0o600))
	c, _, err := config.Load(t.Context(), config.Sources{Files: []string{file}})
	require.NoError(t, err)
	return &LocalAddresses{
		Config: c, Facts: loneMachine{own}, Site: loneMachine{},
		LocalPolicy: roles.Policy{
			Kubernetes: true,
			Pods:       netip.MustParsePrefix("10.42.0.0/16"),
			Services:   netip.MustParsePrefix("10.43.0.0/16"),
		},
	}
}

// VirtualBox assigns 10.0.2.15 to every machine's first NIC, and the LAN is on the second.
func TestLocalAddresses_LANSettingSelectsInterface(t *testing.T) {
	all := prefixes("10.0.2.15/24", "192.168.56.11/24")
	const lan = "  lan: 192.168.56.0/24\n"
	own := newLocalAddresses(t, lan, site.Facts{}).Interfaces().Selected(all)
	require.Equal(t, prefixes("192.168.56.11/24"), own)
	require.Equal(t, "192.168.56.11:51820", vpn.Candidates(own, vpn.DefaultPort)[0].String(), "WireGuard")
	address, err := ChooseLANAddress(own, netip.Addr{}, func(netip.Addr) bool { return false })
	require.NoError(t, err)
	require.Equal(t, "192.168.56.11", address.String(), "Kubernetes")

	p := newLocalAddresses(t, lan, site.Facts{
		LANs: prefixes("10.0.2.0/24", "192.168.56.0/24"), VPN: site.VPNFacts{Candidates: vpn.Candidates(own, 51820)},
	})
	require.True(t, p.IsExcluded(netip.MustParseAddr("10.0.2.15"), false), "the mesh")
	require.False(t, p.IsExcluded(netip.MustParseAddr("192.168.56.12"), false))
	require.False(t, p.IsExcluded(netip.MustParseAddr("10.0.2.2"), true), "a person named it")

	loopback, err := net.InterfaceByIndex(1)
	require.NoError(t, err)
	byName := newLocalAddresses(t, "  lan: ["+loopback.Name+"]\n", site.Facts{})
	require.Equal(t, prefixes("127.0.0.1/8"), byName.Interfaces().Selected(prefixes("127.0.0.1/8", "192.0.2.9/24")))
}

// A site without Kubernetes, or with other ranges, may have machines in 10.43/16.
func TestLocalAddresses_ExcludesOnlyConfiguredKubernetesRanges(t *testing.T) {
	at, pod := netip.MustParseAddr("10.43.7.10"), netip.MustParseAddr("10.42.3.0")
	p := newLocalAddresses(t, "", site.Facts{})
	require.True(t, p.IsExcluded(at, false))
	require.False(t, p.IsExcluded(at, true), "a person named it")
	require.True(t, p.IsExcluded(pod, false))
	p.LocalPolicy.Pods, p.LocalPolicy.Services = netip.MustParsePrefix("10.46.0.0/16"), netip.MustParsePrefix("10.45.0.0/16")
	require.False(t, p.IsExcluded(at, false))
	require.False(t, p.IsExcluded(pod, false))
	require.True(t, p.IsExcluded(netip.MustParseAddr("10.45.0.1"), false))
	require.True(t, p.IsExcluded(netip.MustParseAddr("10.46.1.1"), false))
	p.LocalPolicy = roles.Policy{}
	require.False(t, p.IsExcluded(at, false))
}

// The addresses of flannel and the bridge are routed over the mesh, whose control plane must not tunnel through itself.
func TestLocalAddresses_ExcludesPodAddresses(t *testing.T) {
	p := newLocalAddresses(t, "", site.Facts{})
	require.True(t, p.IsExcluded(netip.MustParseAddr("10.42.3.0"), false))
	require.False(t, p.IsExcluded(netip.MustParseAddr("10.40.3.1"), false))
	lan := newLocalAddresses(t, "", site.Facts{LANs: prefixes("10.42.0.0/22")})
	require.False(t, lan.IsExcluded(netip.MustParseAddr("10.42.3.0"), false),
		"it is the LAN, and pods have other addresses")
}

func TestLocalAddresses_DetectsKubernetesRangeConflict(t *testing.T) {
	conflict := func(f site.Facts) condition.Condition { return newLocalAddresses(t, "", f).RangeConflict() }
	require.Equal(t,
		condition.KubernetesRangeConflict.New("address", "10.42.0.11", "range", "10.42.0.0/16", "flag", "--cluster-cidr"),
		conflict(site.Facts{VPN: site.VPNFacts{Candidates: vpn.Candidates(prefixes("10.42.0.11/23"), 51820)}}))
	wide := conflict(site.Facts{VPN: site.VPNFacts{Candidates: vpn.Candidates(prefixes("10.0.0.11/8"), 51820)}})
	require.Zero(t, wide, "a wide network is harmless while no node has an address in the range")
	extra := conflict(site.Facts{ExtraAddrs: []netip.Addr{netip.MustParseAddr("10.43.7.10")}})
	require.Equal(t, "--service-cidr", extra.Args["flag"])
}
