package vpn

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

var (
	lanEndpoint = netip.MustParseAddrPort("192.168.1.9:51820")
	wanEndpoint = netip.MustParseAddrPort("198.51.100.7:51820")
	proxyPort   = netip.MustParseAddrPort("127.0.0.1:40000")
)

// pathFixture simulates one peer's path and the device, in virtual time.
type pathFixture struct {
	*pathState
	now               time.Time
	device            peerStats
	relay             bool
	pings             []netip.AddrPort
	paths             []Path
	roundsAnnounced   int
	resetRequests     int
	handshakeTriggers int
}

func newPathFixture(relay bool, candidates ...netip.AddrPort) *pathFixture {
	now := time.Unix(1e9, 0)
	r := &pathFixture{pathState: newPathState(now), now: now, device: peerStats{mtu: 1420}, relay: relay}
	r.setCandidates(candidates, now)
	return r
}

func (r *pathFixture) apply(s pathActions) {
	r.pings = append(r.pings, s.ping...)
	if s.relay {
		r.device.endpoint = proxyPort
	}
	if to := s.endpoint; to.IsValid() {
		r.device.endpoint = to
	}
	if s.changed {
		r.paths = append(r.paths, r.path)
	}
	if s.announceRound {
		r.roundsAnnounced++
	}
	if s.requestReset {
		r.resetRequests++
	}
	if s.triggerHandshake {
		r.handshakeTriggers++
	}
}

// advance simulates d, one second at a time. The endpoints in works respond to pings.
func (r *pathFixture) advance(d time.Duration, works ...netip.AddrPort) {
	for end := r.now.Add(d); r.now.Before(end); r.now = r.now.Add(time.Second) {
		r.pings = nil
		r.apply(r.tick(r.now, r.device, r.relay, false))
		for _, p := range r.pings {
			for _, w := range works {
				if p == w {
					r.apply(r.onPong(p, r.now))
				}
			}
		}
	}
}

func TestPathState_GoesDirectOnPong(t *testing.T) {
	r := newPathFixture(true, lanEndpoint, wanEndpoint)
	r.advance(time.Second, wanEndpoint)
	require.Equal(t, []Path{PathDirect}, r.paths)
	require.Equal(t, wanEndpoint, r.device.endpoint)
}

func TestPathState_FallsBackToRelay(t *testing.T) {
	r := newPathFixture(true, lanEndpoint)
	r.advance(directTimeout)
	require.Equal(t, PathNone, r.path)
	r.advance(2 * time.Second)
	require.Equal(t, []Path{PathRelay}, r.paths)
	require.Equal(t, proxyPort, r.device.endpoint)
	require.Positive(t, r.roundsAnnounced, "the peer pings at the same time")

	// Later, the NATs let packets through.
	r.advance(10 * time.Minute)
	require.Equal(t, PathRelay, r.path)
	r.advance(roundBackoff.Max+time.Second, lanEndpoint)
	require.Equal(t, []Path{PathRelay, PathDirect}, r.paths)
	require.Equal(t, lanEndpoint, r.device.endpoint)
}

func TestPathState_HasNoPathWithoutRelay(t *testing.T) {
	r := newPathFixture(false, lanEndpoint)
	r.advance(time.Hour)
	require.Empty(t, r.paths)
	r.relay = true
	r.advance(time.Minute)
	require.Equal(t, []Path{PathRelay}, r.paths)
	r.relay = false
	r.advance(time.Minute)
	require.Equal(t, PathNone, r.path)
}

func TestPathState_FailsOverFromDeadDirectPath(t *testing.T) {
	r := newPathFixture(true, wanEndpoint)
	r.advance(time.Second, wanEndpoint)
	r.advance(time.Hour) // idle, so no pings are sent
	require.Equal(t, PathDirect, r.path)
	lost := r.now
	for r.path == PathDirect && r.now.Sub(lost) < time.Minute {
		r.device.sent++ // a connection that retransmits
		r.advance(time.Second)
	}
	r.advance(time.Second)
	require.Equal(t, []Path{PathDirect, PathRelay}, r.paths)
	require.Less(t, r.now.Sub(lost), suspectTimeout+(maxMissedPings+3)*pingInterval)
	require.Equal(t, proxyPort, r.device.endpoint)
}

func TestPathState_SendsNoPingsOnHealthyPath(t *testing.T) {
	r := newPathFixture(true, wanEndpoint)
	r.advance(time.Second, wanEndpoint)
	for range 600 {
		r.device.sent++
		r.device.received++
		r.advance(time.Second)
		require.Empty(t, r.pings)
	}
	require.Equal(t, []Path{PathDirect}, r.paths)
}

func TestPathState_RestoresDirectEndpointAfterRelayedPacket(t *testing.T) {
	r := newPathFixture(true, wanEndpoint)
	r.advance(time.Second, wanEndpoint)
	r.device.endpoint = proxyPort // WireGuard roams to the source of the last packet
	r.advance(3*time.Second, wanEndpoint)
	require.Equal(t, wanEndpoint, r.device.endpoint)
	require.Equal(t, []Path{PathDirect}, r.paths, "no change to report")

	r.device.endpoint = proxyPort
	r.advance(10 * time.Second) // now the direct path is down
	require.Equal(t, PathRelay, r.path)
}

func TestPathState_FollowsRoamingPeer(t *testing.T) {
	r := newPathFixture(true, wanEndpoint)
	r.advance(time.Second, wanEndpoint)
	r.device.endpoint = lanEndpoint
	r.advance(2 * time.Second)
	require.Equal(t, lanEndpoint, r.endpoint)
	require.Equal(t, PathDirect, r.path)
}

func TestPathState_ReappliesEndpointAfterNetworkChange(t *testing.T) {
	r := newPathFixture(true, wanEndpoint)
	r.advance(time.Second, wanEndpoint)
	r.onNetworkChange(r.now)
	r.pings = nil
	r.apply(r.tick(r.now, r.device, true, false))
	require.Contains(t, r.pings, wanEndpoint)
	actions := r.onPong(wanEndpoint, r.now)
	require.Equal(t, wanEndpoint, actions.endpoint, "set again, which sends a packet")
}

func TestPathState_UpgradesToLANAfterNetworkChange(t *testing.T) {
	r := newPathFixture(true, lanEndpoint, wanEndpoint)
	r.advance(time.Minute, wanEndpoint)
	require.Equal(t, wanEndpoint, r.endpoint)
	r.advance(time.Hour, lanEndpoint, wanEndpoint)
	require.Equal(t, wanEndpoint, r.endpoint, "the endpoint is stable")
	r.onNetworkChange(r.now)
	r.advance(time.Minute, lanEndpoint, wanEndpoint)
	require.Equal(t, lanEndpoint, r.endpoint)
	require.Equal(t, lanEndpoint, r.device.endpoint)
	r.onNetworkChange(r.now)
	r.advance(time.Minute, lanEndpoint, wanEndpoint)
	require.Equal(t, lanEndpoint, r.endpoint, "and stays")
}

func TestPathState_VerifiesPingSource(t *testing.T) {
	r := newPathFixture(true)
	actions := r.onPing(wanEndpoint, r.now)
	require.Equal(t, []netip.AddrPort{wanEndpoint}, actions.ping)
	require.Equal(t, PathNone, r.path)
	require.Empty(t, r.onPing(lanEndpoint, r.now).ping, "pings are rate limited")
	for i := range 100 {
		r.onPing(netip.AddrPortFrom(wanEndpoint.Addr(), uint16(i+1)), r.now)
	}
	require.Len(t, r.learned, maxLearned)
}

func TestPathState_AdoptsExistingDirectPath(t *testing.T) {
	r := newPathFixture(true, lanEndpoint)
	r.device = peerStats{endpoint: lanEndpoint, handshake: r.now}
	r.advance(time.Second)
	require.Equal(t, []Path{PathDirect}, r.paths)
	r.advance(time.Hour, lanEndpoint)
	require.Equal(t, []Path{PathDirect}, r.paths)
}

func TestPathState_TriggersHandshakeUntilItCompletes(t *testing.T) {
	r := newPathFixture(true, lanEndpoint)
	r.advance(time.Hour, lanEndpoint)
	require.InDelta(t, 60, r.handshakeTriggers, 1)
	r.handshakeTriggers, r.device.handshake = 0, r.now
	r.advance(time.Hour, lanEndpoint)
	require.Zero(t, r.handshakeTriggers, "a healthy mesh triggers no handshakes")
}

// Only a pong reveals this node's NAT mapping, which other nodes need in order to reach it.
func TestPathState_PingsAdoptedPath(t *testing.T) {
	r := newPathFixture(true, wanEndpoint)
	r.device.endpoint, r.device.handshake = wanEndpoint, r.now
	r.advance(10 * time.Second)
	require.Equal(t, PathDirect, r.path)
	acceptErr := 0
	for range 120 {
		r.advance(time.Second)
		acceptErr += len(r.pings)
	}
	require.Positive(t, acceptErr)
	require.Less(t, acceptErr, 8, "retries are bounded")
	r.advance(3*time.Minute, wanEndpoint)
	require.False(t, r.lastPong.IsZero())
	require.True(t, r.isSettled(r.now))
	r.advance(time.Minute, wanEndpoint)
	require.Empty(t, r.pings)
}

// In any sequence of events, no data goes to an unverified endpoint and the number of pings is bounded. Without a
// session, only handshakes are sent.
func TestPathState_UsesOnlyVerifiedEndpoints(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r := newPathFixture(rapid.Bool().Draw(t, "relay"), lanEndpoint, wanEndpoint)
		proved := map[netip.AddrPort]bool{proxyPort: true}
		for range rapid.IntRange(1, 200).Draw(t, "steps") {
			r.pings = nil
			switch rapid.IntRange(0, 6).Draw(t, "event") {
			case 0:
				at := rapid.SampledFrom([]netip.AddrPort{lanEndpoint, wanEndpoint}).Draw(t, "at")
				proved[at] = true
				r.apply(r.onPong(at, r.now))
			case 1:
				r.apply(r.onPing(netip.AddrPortFrom(wanEndpoint.Addr(), uint16(rapid.IntRange(1, 9).Draw(t, "port"))),
					r.now))
			case 2:
				r.onNetworkChange(r.now)
			case 3:
				r.relay = !r.relay
			case 4:
				r.device.sent++
			case 5:
				if r.device.endpoint.IsValid() {
					r.device.received++
					r.device.handshake, proved[r.device.endpoint] = r.now, true
				}
			default:
				r.now = r.now.Add(time.Duration(rapid.IntRange(1, 100).Draw(t, "seconds")) * time.Second)
			}
			r.apply(r.tick(r.now, r.device, r.relay, rapid.Bool().Draw(t, "mapped")))
			require.True(t, r.device.handshake.IsZero() || proved[r.device.endpoint], "%s", r.device.endpoint)
			require.LessOrEqual(t, len(r.pings), 2+2+maxLearned+1)
			require.Equal(t, r.path == PathDirect, r.endpoint.IsValid())
		}
	})
}

func TestPathState_RequestsResetWhenHandshakeStalls(t *testing.T) {
	for name, works := range map[string][]netip.AddrPort{"direct": {lanEndpoint}, "relay": nil} {
		t.Run(name, func(t *testing.T) {
			r := newPathFixture(true, lanEndpoint)
			for range 40 { // each handshake initiation increases the sent counter
				r.device.sent += 148
				r.advance(5*time.Second, works...)
			}
			require.InDelta(t, 20, r.resetRequests, 2)
			r.resetRequests = 0
			r.device.handshake = r.now
			for range 30 { // with a valid session, silence causes no reset
				r.device.sent++
				r.advance(5*time.Second, works...)
			}
			require.Zero(t, r.resetRequests)
			for range 30 { // the session has expired
				r.device.sent += 148
				r.advance(5*time.Second, works...)
			}
			require.Positive(t, r.resetRequests)
		})
	}
}

func TestPathState_RequestsNoResetWhenIdleOrUnreachable(t *testing.T) {
	r := newPathFixture(true, lanEndpoint)
	r.advance(time.Hour, lanEndpoint)
	require.Zero(t, r.resetRequests)
	r.onNetworkChange(r.now) // after an idle hour
	r.advance(time.Minute, lanEndpoint)
	require.Equal(t, PathDirect, r.path)
	require.Zero(t, r.resetRequests)

	r = newPathFixture(false, lanEndpoint)
	for range 100 {
		r.device.sent += 148
		r.advance(5 * time.Second)
	}
	require.Zero(t, r.resetRequests, "the peer is not reachable through the mesh")
}

// A handshake from before the loss does not prove a path. Otherwise a powered-off peer would flap forever.
func TestPathState_DoesNotFlapForOfflinePeer(t *testing.T) {
	r := newPathFixture(true, wanEndpoint)
	r.device.endpoint, r.device.handshake = wanEndpoint, r.now
	r.advance(time.Second, wanEndpoint)
	r.relay = false // its mesh connection closed
	for range 600 {
		r.device.sent++
		r.advance(time.Second)
	}
	require.Equal(t, []Path{PathDirect, PathNone}, r.paths)
	r.device.handshake = r.now // the peer is back, and WireGuard reaches it
	r.advance(2 * time.Second)
	require.Equal(t, PathDirect, r.path)
}

func TestPathState_ResumesRelayImmediately(t *testing.T) {
	r := newPathFixture(true, lanEndpoint)
	r.device.endpoint = netip.MustParseAddrPort("127.0.0.1:39999") // an earlier agent's proxy
	r.advance(time.Second)
	require.Equal(t, []Path{PathRelay}, r.paths)
	require.Equal(t, proxyPort, r.device.endpoint)
}

func TestPathState_NeedsMeshOnlyWithoutDirectPath(t *testing.T) {
	start := time.Now()
	s := newPathState(start)
	needs := func(now time.Time, neighbour bool) bool {
		return s.needsMesh(now, s.isOverdue(now, peerStats{}, neighbour, loadMeter{}))
	}
	require.False(t, needs(start.Add(time.Second), true), "a LAN peer responds before the relay is needed")
	require.True(t, needs(start.Add(directTimeout), true))
	require.False(t, needs(start.Add(directTimeout), false), "no connection to a peer that is still booting")
	require.True(t, needs(start.Add(unconnectedDirectTimeout), false))
	relayed := peerStats{endpoint: proxyPort}
	require.True(t, s.needsMesh(start, s.isOverdue(start, relayed, false, loadMeter{})),
		"the previous agent had no direct path")
	now := start.Add(directTimeout)
	s.onPong(netip.MustParseAddrPort("192.0.2.1:1"), now)
	require.False(t, needs(now, true))
	for range 2 * maxMissedPings { // the peer is gone
		now = now.Add(suspectTimeout)
		s.tick(now, peerStats{endpoint: s.endpoint, handshake: start, sent: now.Unix()}, false, false)
	}
	require.True(t, needs(now, false), "the peer had a path that connections depend on")
}
