package relay

import (
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/roster"
)

const (
	// sessionsPerNode includes those of a pinned node's rescue keys, of which a thief can make any number.
	sessionsPerNode = 2 * maxSessions
	// callsPerSite leaves calls for a site's other nodes if one is stolen.
	callsPerSite = 2 * maxCallsPerMachine
	// The quota of the machines that have only a site's token.
	sessionsPerToken, callsPerToken = 16, 32
)

// quotas divides a relay among its sites. All tokens together get a quarter, because one factory may have had them all.
type quotas struct {
	nodeSessions, tokenSessions      *p2p.Limiter
	nodeCalls, siteCalls, tokenCalls *p2p.Limiter
}

func newQuotas() quotas {
	return quotas{
		nodeSessions:  p2p.NewLimiter(maxMachines, sessionsPerNode),
		tokenSessions: p2p.NewLimiter(maxMachines/4, sessionsPerToken),
		nodeCalls:     p2p.NewLimiter(maxCalls, maxCallsPerMachine),
		siteCalls:     p2p.NewLimiter(maxCalls, callsPerSite),
		tokenCalls:    p2p.NewLimiter(maxCalls/4, callsPerToken),
	}
}

func (q quotas) acquireSession(account roster.Account, node peer.ID) (release func(), ok bool) {
	if account.IsPinned() {
		return q.nodeSessions.Acquire(node)
	}
	return q.tokenSessions.Acquire(account)
}

// acquireCall exempts the relay's admins, who must reach a site in order to replace a token that is being abused.
func (s *Server) acquireCall(m *machine, caller peer.ID) (release func(), ok bool) {
	if s.roster.Load().IsAdmin(caller) {
		return func() {}, true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.quotas.acquireCall(m.account, m.node)
}

func (q quotas) acquireCall(account roster.Account, node peer.ID) (release func(), ok bool) {
	if !account.IsPinned() {
		return q.tokenCalls.Acquire(account)
	}
	releaseNode, ok := q.nodeCalls.Acquire(node)
	if !ok {
		return nil, false
	}
	releaseSite, ok := q.siteCalls.Acquire(account)
	if !ok {
		releaseNode()
		return nil, false
	}
	return func() { releaseSite(); releaseNode() }, true
}
