package vpn

import (
	"net/netip"
	"slices"
	"time"

	"github.com/muster-edge/muster/internal/backoff"
)

// Path describes how packets reach a peer.
type Path string

// The paths to a peer.
const (
	PathNone   Path = "none"
	PathDirect Path = "direct"
	PathRelay  Path = "relay" // through the mesh
	// PathIdle means that the device has the LAN endpoint of a peer that nothing has been sent to, or received from.
	PathIdle Path = "idle"
)

// roundBackoff spaces the rounds in which a peer without a direct path is pinged at all of its candidates, because a
// missing path rarely appears later. A network change resets it.
var roundBackoff = backoff.Policy{Min: time.Second, Max: 2 * time.Minute}

const (
	// directTimeout is how long a direct path to a new peer is sought before its packets are relayed. A LAN responds
	// within a millisecond; a longer search means that there are routers in between.
	directTimeout = 3 * time.Second
	// unconnectedDirectTimeout replaces directTimeout for a peer that is not a mesh neighbour, unless traffic has woken
	// its path. Connecting costs both ends more than waiting, and when many machines boot at once, most respond within
	// half a minute.
	unconnectedDirectTimeout = 30 * time.Second

	// upgradeRounds is the number of rounds after a network change in which a better direct path is sought, such as a
	// LAN that comes up after the uplink.
	upgradeRounds = 4

	// A direct path is suspect when sent packets get no reply for suspectTimeout. It is lost after maxMissedPings
	// unanswered pings, pingInterval apart. TCP connections survive the total delay.
	suspectTimeout = 4 * time.Second
	pingInterval   = time.Second
	maxMissedPings = 4

	// natKeepaliveInterval keeps NAT and firewall mappings alive. Linux expires an established UDP flow after 120 s,
	// and many routers after 30 s.
	natKeepaliveInterval = 20 * time.Second

	// WireGuard rejects a handshake unless its timestamp is later than all previous ones from that peer. A machine
	// whose clock was set back, or that booted without an RTC battery, is thus ignored until its clock catches up. It
	// therefore requests a reset from its peers over the authenticated mesh, at this interval.
	resetRequestInterval = 10 * time.Second
	// handshakeRetryInterval is shorter than the 90 s after which WireGuard abandons a handshake (REKEY_ATTEMPT_TIME).
	// WireGuard retries only when there is traffic, and the peer would be reported as unreachable until then.
	handshakeRetryInterval = time.Minute
	// sessionLifetime is how long WireGuard sends with the keys of one handshake
	// (REJECT_AFTER_TIME).
	sessionLifetime = 3 * time.Minute

	// maxLearned bounds the endpoints learned from a peer's pings, in addition to its candidates.
	maxLearned = 4
)

// pathState is the state machine for the path to one peer. It is pure: it takes the time and events, and returns
// actions.
type pathState struct {
	candidates []netip.AddrPort
	learned    []netip.AddrPort // sources of the peer's pings, newest first

	path        Path
	endpoint    netip.AddrPort // of a direct path
	since       time.Time      // when path was set
	searchStart time.Time
	woken       bool // the path was idle, and traffic now waits for it

	nextRound         time.Time
	roundInterval     time.Duration
	reapplyEndpoint   bool      // set the device's endpoint again after the next pong
	upgradeRoundsLeft int       // rounds left to find a higher-ranked candidate
	lastPingBack      time.Time // when we last pinged in response to the peer
	missedPings       int       // unanswered pings to endpoint
	lastPing          time.Time // last ping to endpoint
	lastPong          time.Time // last pong from endpoint

	received, sent int64     // the device's counters at the last tick
	unackedSince   time.Time // first send since the last receive; zero if there is none

	handshake            time.Time // as reported by the device
	handshakeSeenAt      time.Time // when handshake last changed; zero if never
	lastResetRequest     time.Time
	lastHandshakeTrigger time.Time // when a handshake was last triggered

	mtu mtuProber // of a direct path
}

// peerStats is the device's view of a peer.
type peerStats struct {
	endpoint       netip.AddrPort
	handshake      time.Time
	received, sent int64
	mtu            int // of the device
}

// isRelayed reports whether the device sends the peer's packets to the relay proxy.
func (d peerStats) isRelayed() bool { return d.endpoint.IsValid() && d.endpoint.Addr().IsLoopback() }

// pathActions are the effects that the caller of pathState must carry out.
type pathActions struct {
	ping             []netip.AddrPort
	endpoint         netip.AddrPort // if valid, set it on the device
	relay            bool           // point the device at the relay proxy
	announceRound    bool           // notify the peer over the mesh that a round is starting
	requestReset     bool           // request over the mesh that the peer reset its handshake state
	triggerHandshake bool           // make WireGuard start a handshake
	mtuProbes        []int          // inner packet sizes to probe the endpoint with
	applyMTU         bool           // apply mtu.limit to the peer's route
	changed          bool           // the path, its MTU or its problem changed
}

func newPathState(now time.Time) *pathState {
	return &pathState{path: PathNone, searchStart: now, since: now, lastHandshakeTrigger: now}
}

// wake ends PathIdle, and starts the search for a path.
func (s *pathState) wake(now time.Time, forTraffic bool) {
	if s.path == PathIdle {
		s.setPath(PathNone, now)
		s.searchStart, s.lastHandshakeTrigger, s.woken = now, now, forTraffic
		s.restartRounds(now)
	}
}

// setCandidates replaces the candidates. Without a direct path, new ones are tried immediately.
func (s *pathState) setCandidates(candidates []netip.AddrPort, now time.Time) {
	fresh := slices.ContainsFunc(candidates, func(c netip.AddrPort) bool { return !slices.Contains(s.candidates, c) })
	s.candidates = slices.Clone(candidates)
	if fresh && s.path != PathDirect {
		s.restartRounds(now)
	}
}

// restartRounds resets the backoff after a network change at either end.
func (s *pathState) restartRounds(now time.Time) {
	s.nextRound, s.roundInterval = now, 0
}

// onNetworkChange marks a direct path as suspect and searches for a better one.
func (s *pathState) onNetworkChange(now time.Time) {
	s.learned = nil
	s.restartRounds(now)
	s.mtu.reset()
	if s.path == PathDirect {
		// The peer learns our new address from the next WireGuard packet.
		s.reapplyEndpoint = true
		s.markSuspect(now)
		s.missedPings, s.lastPing = 0, time.Time{}
		s.upgradeRoundsLeft = upgradeRounds
	}
}

// markSuspect forces an immediate check of a direct path, as if suspectTimeout had passed. It postpones asking the peer
// to reset the session, because no real packet is known to be unanswered.
func (s *pathState) markSuspect(now time.Time) {
	s.unackedSince, s.lastResetRequest = now.Add(-suspectTimeout), now
}

// onPing handles a ping from the peer. Without a healthy direct path, it pings the source in return.
func (s *pathState) onPing(from netip.AddrPort, now time.Time) pathActions {
	s.wake(now, false)
	if s.path == PathDirect && from == s.endpoint {
		return pathActions{}
	}
	if i := slices.Index(s.learned, from); i > 0 {
		s.learned = slices.Delete(s.learned, i, i+1)
	}
	if len(s.learned) == 0 || s.learned[0] != from {
		s.learned = slices.Insert(s.learned, 0, from)
		s.learned = s.learned[:min(len(s.learned), maxLearned)]
	}
	if s.isDirectHealthy() {
		return pathActions{} // keep the working path
	}
	if now.Sub(s.lastPingBack) < pingInterval/2 {
		return pathActions{}
	}
	s.lastPingBack = now
	return pathActions{ping: []netip.AddrPort{from}}
}

// isDirectHealthy reports whether the path is direct and its last ping was answered.
func (s *pathState) isDirectHealthy() bool { return s.path == PathDirect && s.missedPings == 0 }

// onPong handles a pong, which proves that the path to from works in both directions.
func (s *pathState) onPong(from netip.AddrPort, now time.Time) (actions pathActions) {
	upgrade := s.upgradeRoundsLeft > 0 && slices.Contains(s.preferred(), from)
	if s.isDirectHealthy() && from != s.endpoint && !upgrade {
		return actions
	}
	if s.path != PathDirect || from != s.endpoint {
		actions.endpoint = from
		actions.changed = s.path != PathDirect
		s.setPath(PathDirect, now)
		s.endpoint = from
	}
	if s.reapplyEndpoint {
		s.reapplyEndpoint, actions.endpoint = false, from
	}
	s.lastPong, s.missedPings, s.unackedSince = now, 0, time.Time{}
	return actions
}

// tick advances the state with the device's stats. relay is set if the mesh can carry packets to the peer, and remote
// if the path needs keepalives.
func (s *pathState) tick(now time.Time, d peerStats, relay, remote bool) (actions pathActions) {
	s.updateCounters(d, now)
	actions.requestReset = relay && s.shouldRequestReset(now)
	if d.handshake.IsZero() && now.Sub(s.lastHandshakeTrigger) >= handshakeRetryInterval {
		actions.triggerHandshake, s.lastHandshakeTrigger = true, now
	}
	if s.path == PathDirect {
		s.checkDirect(now, d, remote, &actions)
	}
	if s.path == PathDirect {
		if s.upgradeRoundsLeft > 0 && s.startRoundIfDue(now) {
			s.upgradeRoundsLeft--
			actions.ping = append(actions.ping, s.preferred()...)
		}
		limit, problem := s.mtu.limit, s.problem()
		actions.mtuProbes, actions.applyMTU = s.mtu.tick(now, s.endpoint, d)
		actions.changed = actions.changed || s.mtu.limit != limit || s.problem() != problem
		return actions
	}
	if s.startRoundIfDue(now) {
		actions.ping = append(actions.ping, s.targets()...)
		actions.announceRound = relay
	}
	relayed := d.isRelayed()
	relayDue := relayed || now.Sub(s.searchStart) >= directTimeout
	newHandshake := !d.handshake.IsZero() && !s.handshakeSeenAt.Before(s.since)
	deviceIsDirect := d.endpoint.IsValid() && !relayed
	switch {
	case s.path == PathNone && relay && relayDue:
		// A peer that is already relayed does not wait for directTimeout: either the mesh lost it briefly, or the agent
		// restarted.
		s.setPath(PathRelay, now)
		actions.relay, actions.changed = true, true
	case s.path == PathNone && newHandshake && deviceIsDirect:
		// WireGuard already has a direct path, which an earlier agent or the peer found. A handshake from before the
		// path was lost proves nothing.
		s.setPath(PathDirect, now)
		s.endpoint, actions.changed = d.endpoint, true
		s.restartRounds(now)
	case s.path == PathRelay && !relay:
		s.setPath(PathNone, now)
		s.searchStart, actions.changed = now.Add(-unconnectedDirectTimeout), true
	case s.path == PathRelay && !relayed:
		actions.relay = true
	}
	return actions
}

// isOverdue reports whether the time to find a direct path has run out. That is also the case if the peer is already
// relayed, possibly by an earlier agent, or if its handshake is stalled.
func (s *pathState) isOverdue(now time.Time, d peerStats, neighbour bool, load loadMeter) bool {
	timeout := unconnectedDirectTimeout
	if neighbour || s.woken {
		timeout = load.scale(directTimeout)
	}
	relayed := s.path == PathRelay || d.isRelayed()
	return relayed || s.isHandshakeStalled(now) || now.Sub(s.searchStart) >= timeout
}

// needsMesh reports whether a direct path is overdue, or pings or handshakes go unanswered.
func (s *pathState) needsMesh(now time.Time, overdue bool) bool {
	unanswered := s.missedPings > 1 || s.isHandshakeStalled(now)
	return unanswered || (s.path != PathDirect && overdue)
}

// startRoundIfDue reports whether a round of pings is due and, if so, schedules the next.
func (s *pathState) startRoundIfDue(now time.Time) bool {
	if now.Before(s.nextRound) {
		return false
	}
	s.roundInterval = roundBackoff.Next(s.roundInterval)
	s.nextRound = now.Add(s.roundInterval)
	return true
}

// checkDirect pings a direct path that gets no replies, and eventually abandons it.
func (s *pathState) checkDirect(now time.Time, d peerStats, remote bool, actions *pathActions) {
	if d.endpoint.IsValid() && d.endpoint != s.endpoint {
		if d.endpoint.Addr().IsLoopback() {
			// The peer sent through the relay. A pong will show whether the direct path still works; until then the
			// device replies through the relay.
			s.reapplyEndpoint = true
			if s.unackedSince.IsZero() {
				s.markSuspect(now)
			}
		} else {
			s.endpoint = d.endpoint // the peer roamed, and WireGuard noticed first
		}
	}
	if s.lastPong.IsZero() && s.startRoundIfDue(now) {
		// The pong reports this node's NAT mapping, which other peers need.
		actions.ping = append(actions.ping, s.endpoint)
	}
	refresh := remote && now.Sub(s.lastPing) >= natKeepaliveInterval
	needsPing := s.isSuspect(now) || refresh || s.missedPings > 0
	if needsPing && now.Sub(s.lastPing) >= pingInterval {
		if s.missedPings >= maxMissedPings {
			s.setPath(PathNone, now)
			s.searchStart = now.Add(-unconnectedDirectTimeout)
			s.restartRounds(now)
			actions.changed = true
			return
		}
		actions.ping = append(actions.ping, s.endpoint)
		s.lastPing = now
		s.missedPings++
	}
}

func (s *pathState) updateCounters(d peerStats, now time.Time) {
	switch {
	case d.received != s.received:
		s.unackedSince = time.Time{}
	case d.sent != s.sent && s.unackedSince.IsZero():
		s.unackedSince = now
	}
	s.received, s.sent = d.received, d.sent
	if d.handshake != s.handshake {
		s.handshake, s.handshakeSeenAt = d.handshake, now
	}
}

// shouldRequestReset reports whether to send a reset request: there is a path but no session, and the device gets no
// replies.
func (s *pathState) shouldRequestReset(now time.Time) bool {
	if !s.isHandshakeStalled(now) || now.Sub(s.lastResetRequest) < resetRequestInterval {
		return false
	}
	s.lastResetRequest = now
	return true
}

func (s *pathState) isHandshakeStalled(now time.Time) bool {
	session := !s.handshake.IsZero() && now.Sub(s.handshakeSeenAt) < sessionLifetime
	return s.path != PathNone && !session && s.isSuspect(now)
}

// isSuspect reports whether packets to the peer have been unanswered for suspectTimeout.
func (s *pathState) isSuspect(now time.Time) bool {
	return !s.unackedSince.IsZero() && now.Sub(s.unackedSince) >= suspectTimeout
}

func (s *pathState) setPath(p Path, now time.Time) {
	s.path, s.since, s.missedPings, s.reapplyEndpoint, s.unackedSince = p, now, 0, false, time.Time{}
	s.lastPong, s.lastPing, s.endpoint = time.Time{}, time.Time{}, netip.AddrPort{}
}

// preferred returns the candidates that rank above the current endpoint, or all of them if the endpoint is not a
// candidate, as with a NAT mapping.
func (s *pathState) preferred() []netip.AddrPort {
	if i := slices.Index(s.candidates, s.endpoint); i >= 0 {
		return s.candidates[:i]
	}
	return s.candidates
}

// targets returns the endpoints to ping in a round: the candidates, then the learned endpoints.
func (s *pathState) targets() []netip.AddrPort {
	all := slices.Clone(s.candidates)
	for _, l := range s.learned {
		if !slices.Contains(all, l) {
			all = append(all, l)
		}
	}
	return all
}

// PathProblem describes a degraded path.
type PathProblem string

// Problems apply only to direct paths, because the relay carries packets of any size.
const (
	ProblemNone       PathProblem = ""
	ProblemLowMTU     PathProblem = "low-mtu"     // drops packets of size MinUnderlayMTU
	ProblemPacketLoss PathProblem = "packet-loss" // drops some large packets
)

func (s *pathState) problem() PathProblem {
	switch {
	case s.path != PathDirect:
		return ProblemNone
	case s.mtu.limit > 0 && s.mtu.limit < minMTU:
		return ProblemLowMTU
	case s.mtu.loss.lossy:
		return ProblemPacketLoss
	}
	return ProblemNone
}

// isSettled reports whether the state needs no tick in the next few seconds.
func (s *pathState) isSettled(now time.Time) bool {
	awaitsAnswer := s.missedPings > 0 || s.mtu.isProbing() || !s.unackedSince.IsZero()
	if s.path == PathDirect && awaitsAnswer {
		return false
	}
	if s.path == PathDirect && !s.lastPong.IsZero() {
		return true
	}
	return s.nextRound.Sub(now) > 5*time.Second && now.Sub(s.searchStart) > directTimeout
}
