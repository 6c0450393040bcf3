package vpn

import (
	"net/netip"
	"slices"
	"time"
)

// Path says how packets reach a peer.
type Path string

// The paths to a peer.
const (
	PathNone   Path = "none"
	PathDirect Path = "direct"
	PathRelay  Path = "relay" // through the mesh
)

const (
	// directTimeout is how long a new peer is looked for directly before packets
	// for it go through the mesh. A LAN answers in a millisecond; what takes
	// longer has routers on the way.
	directTimeout = 3 * time.Second
	// unconnectedDirectTimeout is the same for a peer that the mesh is not connected to by itself. A connection costs both ends more
	// than patience: where many machines are switched on at once, most answer within half a minute.
	unconnectedDirectTimeout = 30 * time.Second

	// Rounds of pings to all candidates of a peer without a direct path, further
	// and further apart: where there is no way there rarely will be one, and when
	// the network changes they begin anew.
	minRoundInterval = time.Second
	maxRoundInterval = 2 * time.Minute

	// upgradeRounds is for how many rounds after a change of the network a better direct
	// path is sought: a LAN that comes back after the line beside it.
	upgradeRounds = 4

	// A direct path is doubted when nothing came back for as long as suspectTimeout
	// though something was sent, and lost when maxMissedPings pings, pingInterval apart,
	// stay without an answer. Together it is less than a TCP connection minds.
	suspectTimeout = 4 * time.Second
	pingInterval   = time.Second
	maxMissedPings = 4

	// natKeepaliveInterval keeps the mappings of routers and firewalls: Linux forgets UDP that was
	// answered after 120 s, many boxes after 30 s.
	natKeepaliveInterval = 20 * time.Second

	// WireGuard takes no handshake whose timestamp is not after all that it has seen
	// of the peer. So a machine whose clock was put back, or that came up without a
	// battery behind its clock, is not answered until its clock is where it was; it
	// asks its peers through the mesh, whose connections prove who asks, to forget.
	resetRequestInterval = 10 * time.Second
	// handshakeRetryInterval is less than the 90 s after which WireGuard gives a handshake up (REKEY_ATTEMPT_TIME). It begins
	// another when there is something to send, and until then the peer would count as not reached.
	handshakeRetryInterval = time.Minute
	// sessionLifetime is how long WireGuard sends with the keys of one handshake
	// (REJECT_AFTER_TIME).
	sessionLifetime = 3 * time.Minute

	// maxLearned bounds the endpoints that a peer was heard from beside those it
	// names.
	maxLearned = 4
)

// pathState is what this node knows of the way to one peer. It is pure: time and
// what happened come in, what to do comes out.
type pathState struct {
	candidates []netip.AddrPort
	learned    []netip.AddrPort // where pings of theirs came from, newest first

	path        Path
	endpoint    netip.AddrPort // of a direct path
	since       time.Time      // of path
	searchStart time.Time

	nextRound         time.Time // the next
	roundInterval     time.Duration
	reapplyEndpoint   bool      // the device is to be told of endpoint again, once it answers
	upgradeRoundsLeft int       // rounds in which a direct path is sought that the peer's candidates rank higher
	lastPingBack      time.Time // a ping of theirs was last answered with one of ours
	missedPings       int       // pings to endpoint without a pong
	lastPing          time.Time // endpoint, last
	lastPong          time.Time // endpoint's last pong

	received, sent int64     // the device's counters, last
	unackedSince   time.Time // sent without anything received; zero: all is answered

	handshake            time.Time // as the device dates it
	handshakeSeenAt      time.Time // when it became that; zero: never
	lastResetRequest     time.Time
	lastHandshakeTrigger time.Time // WireGuard was last made to begin a handshake

	mtu mtuProber // of a direct path
}

// peerStats is what the device says about a peer.
type peerStats struct {
	endpoint       netip.AddrPort
	handshake      time.Time
	received, sent int64
	mtu            int // of the device
}

// isRelayed tells that the device sends the peer's packets to the mesh.
func (d peerStats) isRelayed() bool { return d.endpoint.IsValid() && d.endpoint.Addr().IsLoopback() }

// pathActions is what to do.
type pathActions struct {
	ping             []netip.AddrPort
	endpoint         netip.AddrPort // for the device to use, if valid
	relay            bool           // the device is to use the relay
	announceRound    bool           // the peer, through the mesh, that a round begins
	requestReset     bool           // the peer, through the mesh, is to forget the handshakes before
	triggerHandshake bool           // WireGuard is to begin a handshake
	mtuProbes        []int          // of pings to the endpoint, each as large as WireGuard's packet for one of that size
	applyMTU         bool           // packets to the peer are to be bound to size.bound
	changed          bool           // the path is another, or carries other sizes
}

func newPathState(now time.Time) *pathState {
	return &pathState{path: PathNone, searchStart: now, since: now, lastHandshakeTrigger: now, roundInterval: minRoundInterval}
}

// setCandidates replaces the candidates; new ones are tried at once.
func (s *pathState) setCandidates(candidates []netip.AddrPort, now time.Time) {
	fresh := slices.ContainsFunc(candidates, func(c netip.AddrPort) bool { return !slices.Contains(s.candidates, c) })
	s.candidates = slices.Clone(candidates)
	if fresh && s.path != PathDirect {
		s.restartRounds(now)
	}
}

// restartRounds begins the rounds anew: the network changed, here or there.
func (s *pathState) restartRounds(now time.Time) {
	s.nextRound, s.roundInterval = now, minRoundInterval
}

// onNetworkChange doubts a direct path and looks for a better one.
func (s *pathState) onNetworkChange(now time.Time) {
	s.learned = nil
	s.restartRounds(now)
	s.mtu.reset()
	if s.path == PathDirect {
		// The peer learns where we are now by what WireGuard sends it.
		s.reapplyEndpoint = true
		s.markSuspect(now)
		s.missedPings, s.lastPing = 0, time.Time{}
		s.upgradeRoundsLeft = upgradeRounds
	}
}

// markSuspect has a direct path looked at at once, as if nothing had come back for long.
// What the device really sent is not known to be unanswered.
func (s *pathState) markSuspect(now time.Time) {
	s.unackedSince, s.lastResetRequest = now.Add(-suspectTimeout), now
}

// onPing notes a ping of the peer's, and asks back where it came from.
func (s *pathState) onPing(from netip.AddrPort, now time.Time) pathActions {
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
		return pathActions{} // ours works
	}
	if now.Sub(s.lastPingBack) < pingInterval/2 {
		return pathActions{}
	}
	s.lastPingBack = now
	return pathActions{ping: []netip.AddrPort{from}}
}

// isDirectHealthy reports whether the path is direct and its last ping was answered.
func (s *pathState) isDirectHealthy() bool { return s.path == PathDirect && s.missedPings == 0 }

// onPong notes a pong: packets pass between here and that endpoint, both ways.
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

// tick looks at the device. relay says whether the mesh can carry packets to the
// peer, remote whether what is between here and the endpoint must be kept awake.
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
		// The peer was carried before, so it has no direct path. Either the mesh lost it for a moment, or an agent before
		// this one ended.
		s.setPath(PathRelay, now)
		actions.relay, actions.changed = true, true
	case s.path == PathNone && newHandshake && deviceIsDirect:
		// WireGuard has the way: an agent before this one found it, or the peer did. A handshake from before the path was
		// lost says nothing.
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

// isOverdue tells that a peer had its time to be found directly. One whose packets went through the mesh before, maybe for an
// agent before this one, has had it, and so has one that does not answer WireGuard where it was found.
func (s *pathState) isOverdue(now time.Time, d peerStats, neighbour bool) bool {
	timeout := unconnectedDirectTimeout
	if neighbour {
		timeout = directTimeout
	}
	relayed := s.path == PathRelay || d.isRelayed()
	return relayed || s.isHandshakeStalled(now) || now.Sub(s.searchStart) >= timeout
}

// needsMesh tells that packets have no direct path, or that pings or handshakes on it stay without an answer.
func (s *pathState) needsMesh(now time.Time, overdue bool) bool {
	unanswered := s.missedPings > 1 || s.isHandshakeStalled(now)
	return unanswered || (s.path != PathDirect && overdue)
}

// startRoundIfDue tells whether a round begins, and sets the next.
func (s *pathState) startRoundIfDue(now time.Time) bool {
	if now.Before(s.nextRound) {
		return false
	}
	s.nextRound = now.Add(s.roundInterval)
	s.roundInterval = min(2*s.roundInterval, maxRoundInterval)
	return true
}

// checkDirect doubts a direct path over which nothing comes back, and gives it up.
func (s *pathState) checkDirect(now time.Time, d peerStats, remote bool, actions *pathActions) {
	if d.endpoint.IsValid() && d.endpoint != s.endpoint {
		if d.endpoint.Addr().IsLoopback() {
			// The peer sent through the mesh. If our way still works a pong will say so;
			// until then the device answers the way it was asked.
			s.reapplyEndpoint = true
			if s.unackedSince.IsZero() {
				s.markSuspect(now)
			}
		} else {
			s.endpoint = d.endpoint // the peer moved, and WireGuard noticed first
		}
	}
	if s.lastPong.IsZero() && s.startRoundIfDue(now) {
		// The peer's answer names the address that a router in between gives this node. Others need that address.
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

// shouldRequestReset tells that the peer is to be asked to forget: there is a path, no
// session, and what the device sends is not answered.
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

// preferred are the candidates before the endpoint in use; all of them where that is
// none of them, e.g. a router's.
func (s *pathState) preferred() []netip.AddrPort {
	if i := slices.Index(s.candidates, s.endpoint); i >= 0 {
		return s.candidates[:i]
	}
	return s.candidates
}

// targets are whom a round pings: what the peer names, then where it was heard.
func (s *pathState) targets() []netip.AddrPort {
	all := slices.Clone(s.candidates)
	for _, l := range s.learned {
		if !slices.Contains(all, l) {
			all = append(all, l)
		}
	}
	return all
}

// PathProblem is what is wrong with a path that works.
type PathProblem string

// The flaws of direct paths. The mesh carries any size.
const (
	ProblemNone       PathProblem = ""
	ProblemLowMTU     PathProblem = "low-mtu"     // it loses packets of MinUnderlayMTU
	ProblemPacketLoss PathProblem = "packet-loss" // it loses some large packets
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

// isSettled tells that there is nothing to look for in the next seconds.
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
