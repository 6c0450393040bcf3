package vpn

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// sparseRelay is a mesh whose only neighbour is "hub".
type sparseRelay struct{ fakeRelay }

func (sparseRelay) IsNeighbour(id string) bool { return id == "hub" }

func TestPathManager_LeavesOnlyUnusedLANPathsIdle(t *testing.T) {
	lan, both := []netip.AddrPort{lanEndpoint}, []netip.AddrPort{lanEndpoint, wanEndpoint}
	routed := Peer{Candidates: both[1:], LocalEndpoints: both[1:]}
	onLAN, unused := Peer{Candidates: lan, LocalEndpoints: lan}, peerStats{endpoint: lanEndpoint}
	for name, c := range map[string]struct {
		peer      Peer
		device    peerStats
		behindNAT bool
		idle      bool
	}{
		"unused":               {peer: onLAN, device: unused, idle: true},
		"a neighbour":          {peer: Peer{ID: "hub", Candidates: lan, LocalEndpoints: lan}, device: unused},
		"sent to":              {peer: onLAN, device: peerStats{endpoint: lanEndpoint, sent: 148}},
		"received from":        {peer: onLAN, device: peerStats{endpoint: lanEndpoint, received: 148}},
		"moved":                {peer: onLAN, device: peerStats{endpoint: wanEndpoint}},
		"routed":               {peer: routed, device: peerStats{endpoint: wanEndpoint}},
		"the peer behind NAT":  {peer: Peer{Candidates: both, LocalEndpoints: lan}, device: unused},
		"this node behind NAT": {peer: onLAN, device: unused, behindNAT: true},
	} {
		t.Run(name, func(t *testing.T) {
			now := time.Unix(1e9, 0)
			p := &PathManager{relay: sparseRelay{}, observed: observedEndpoints{
				byPeer: map[wgtypes.Key]observation{}, local: []netip.Prefix{netip.MustParsePrefix("192.168.1.2/24")},
			}}
			if c.behindNAT {
				p.observed.record(wgtypes.Key{1}, wanEndpoint, now)
			}
			peer := &peerPath{peer: c.peer, state: &pathState{path: PathIdle}}
			require.Equal(t, c.idle, p.staysIdle(peer, c.device, now))
			require.Equal(t, c.idle, peer.state.path == PathIdle)
		})
	}
}

func TestPathState_RelaysWokenPathAsSoonAsTheLoadAllows(t *testing.T) {
	now, s := time.Unix(1e9, 0), &pathState{path: PathIdle}
	s.wake(now, true)
	var load loadMeter
	require.True(t, s.isOverdue(now.Add(directTimeout), peerStats{}, false, load))
	load.observe(time.Minute)
	require.False(t, s.isOverdue(now.Add(directTimeout), peerStats{}, false, load))
	require.True(t, s.isOverdue(now.Add(maxSlowdown*directTimeout), peerStats{}, false, load))
}
