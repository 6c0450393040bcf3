package network

import (
	"context"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/site"
)

func TestResolverMonitor_DetectsResolverLostAfterUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path, resolves, probes := filepath.Join(t.TempDir(), "resolver-up"), false, 0
		restarts := func() *ResolverMonitor {
			return &ResolverMonitor{
				Path:  path,
				Probe: func(context.Context) bool { probes++; return resolves },
			}
		}
		node := controllertest.NewSingleNodeSite(t)
		r := restarts()
		probe := func(onTrial bool) bool {
			node.Publish(func(f *site.Facts) {
				f.Slot = "active"
				f.Verdict = api.VerdictGood
				if onTrial {
					f.Verdict = api.VerdictUndecided
				}
			})
			result, err := r.Reconcile(t.Context(), node.Snapshot())
			require.NoError(t, err)
			require.Equal(t, resolves, result.ReportedFacts().ResolverUp)
			return r.lost.Load()
		}
		require.False(t, probe(false), "it never had one: its site has no Internet")

		resolves = true
		time.Sleep(dnsProbeInterval)
		require.False(t, probe(false))
		require.False(t, probe(false))
		require.Equal(t, 2, probes, "not at each change")

		resolves, r = false, restarts()
		require.True(t, probe(true))
		r = restarts()
		require.True(t, probe(true), "an image on trial may start more than once")
		resolves = true
		time.Sleep(dnsRetryInterval)
		require.False(t, probe(true))

		resolves = false
		time.Sleep(dnsProbeInterval)
		require.True(t, probe(false))
		r = restarts()
		require.False(t, probe(true), "the image before it had lost it already")
	})
}

// Each LAN's uplink fails independently.
func TestShareLAN_ComparesOnlyUnderlayNetworks(t *testing.T) {
	at := func(address, lan string) site.Facts {
		return site.Facts{
			LANs: []netip.Prefix{netip.MustParsePrefix("172.17.0.0/16"), netip.MustParsePrefix(lan)},
			VPN:  site.VPNFacts{Underlay: netip.MustParseAddr(address)},
		}
	}
	own := at("192.168.1.2", "192.168.1.0/24")
	require.True(t, shareLAN(own, at("192.168.1.3", "192.168.1.0/24")))
	require.False(t, shareLAN(own, at("192.168.2.3", "192.168.2.0/24")), "Docker's network is on every machine")
	require.False(t, shareLAN(own, site.Facts{}))
}

func TestWorkingPeer_WorkerCannotOutvoteHonestNodes(t *testing.T) {
	yes, no := true, false
	for name, c := range map[string]struct {
		masters, workers []bool
		resolves         bool
	}{
		"a master resolves":          {[]bool{no, yes}, []bool{no}, true},
		"workers contradict masters": {[]bool{no}, []bool{yes, yes}, false},
		"no master, workers agree":   {nil, []bool{yes, yes}, true},
		"no master, workers differ":  {nil, []bool{yes, yes, no}, false},
		"alone on the LAN":           {nil, nil, false},
	} {
		var peers []lanPeer
		for i, up := range slices.Concat(c.masters, c.workers) {
			peers = append(peers, lanPeer{Facts: site.Facts{ResolverUp: up}, isMaster: i < len(c.masters)})
		}
		_, resolves := workingPeer(peers, func(p lanPeer) bool { return p.ResolverUp })
		require.Equal(t, c.resolves, resolves, name)
	}
}
