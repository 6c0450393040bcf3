package network

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/controllertest"
	"github.com/muster-edge/muster/node/controller/network/iface"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/vpn"
)

var errSilent = errors.New("the gateway does not answer")

// routers are the results of the probes of both families.
type routers struct{ v4, v6 error }

func (r *routers) probe(_ context.Context, family vpn.Family) error {
	if family == vpn.IPv4 {
		return r.v4
	}
	return r.v6
}

func TestRouterMonitor_ChecksTheFamilyThatAnsweredBefore(t *testing.T) {
	none, dualStack := routers{errSilent, errSilent}, routers{}
	onlyV4, onlyV6 := routers{v6: errSilent}, routers{v4: errSilent}
	ppp := routers{iface.ErrNotEthernet, errSilent}
	for name, c := range map[string]struct {
		before, after routers
		want          error
	}{
		"it still answers":           {onlyV4, onlyV4, nil},
		"it is lost":                 {onlyV4, none, errSilent},
		"there was none":             {none, none, nil},
		"IPv6 does not replace IPv4": {dualStack, onlyV6, errSilent},
		"IPv6 is turned off":         {dualStack, onlyV4, nil},
		"an IPv6-only LAN loses it":  {onlyV6, none, errSilent},
		"the uplink moves to PPP":    {onlyV4, ppp, nil},
		"PPP is down":                {ppp, none, nil},
	} {
		before := (&RouterMonitor{Probe: c.before.probe}).Find(t.Context())
		require.Equal(t, c.want, (&RouterMonitor{Probe: c.after.probe}).Check(t.Context(), before), name)
	}
}

func TestRouterMonitor_RemembersRouterAcrossReboots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, path := controllertest.NewSingleNodeSite(t), filepath.Join(t.TempDir(), "router")
		lan := &routers{errSilent, errSilent}
		var r *RouterMonitor
		boot := func(verdict api.Verdict) {
			r = &RouterMonitor{Path: path, Probe: lan.probe}
			node.Publish(func(f *site.Facts) {
				f.Slot = "active"
				f.Verdict = verdict
			})
		}
		reportsLoss := func(ctx context.Context) bool {
			result, err := r.Reconcile(ctx, node.Snapshot())
			require.NoError(t, err)
			return result.ReportedFacts().RouterLost
		}
		tryImage := func() error {
			boot(api.VerdictUndecided)
			require.False(t, reportsLoss(t.Context()))
			return r.CheckImage(t.Context(), node.Snapshot())
		}

		boot(api.VerdictGood)
		require.False(t, reportsLoss(t.Context()), "the site has no router")
		lan.v4 = nil
		require.False(t, reportsLoss(t.Context()))
		require.NoFileExists(t, path, "no probe is due yet")
		time.Sleep(routerProbeInterval)
		require.False(t, reportsLoss(t.Context()))

		lan.v4 = errSilent
		time.Sleep(routerProbeInterval)
		stopping, cancel := context.WithCancel(t.Context())
		cancel()
		require.False(t, reportsLoss(stopping))
		require.ErrorIs(t, tryImage(), errSilent)
		require.ErrorIs(t, tryImage(), errSilent, "an image on trial may boot more than once")

		boot(api.VerdictGood)
		require.NoError(t, r.CheckImage(t.Context(), node.Snapshot()), "a good image needs no router")
		require.True(t, reportsLoss(t.Context()), "the router boots more slowly than the node")
		time.Sleep(routerProbeInterval)
		require.True(t, reportsLoss(t.Context()))
		require.NoError(t, tryImage(), "the router was off before the change")

		require.NoError(t, os.WriteFile(path, []byte("IP\x00\x00"), 0o600))
		require.NoError(t, tryImage(), "the file is damaged")
	})
}

func TestHaveLostRouter_CountsOnlyUnchangedNodes(t *testing.T) {
	master, worker := lanPeer{isMaster: true}, lanPeer{}
	lost := func(p lanPeer) lanPeer {
		p.RouterLost = true
		return p
	}
	newImage, newConfig := lost(master), lost(master)
	newImage.Slot = "active"
	newImage.Verdict = api.VerdictUndecided
	newConfig.Configuration.Pending = "revision"
	for name, c := range map[string]struct {
		peers []lanPeer
		want  bool
	}{
		"alone on the LAN":              {nil, false},
		"all have lost it":              {[]lanPeer{lost(master), lost(worker)}, true},
		"a worker contradicts a master": {[]lanPeer{master, lost(worker)}, false},
		"a worker denies the outage":    {[]lanPeer{lost(master), worker}, true},
		"only changed nodes lost it":    {[]lanPeer{newImage, newConfig}, false},
	} {
		require.Equal(t, c.want, haveLostRouter(c.peers), name)
	}
}
