package witness

import "time"

// ProxyState is the state of a [Proxy] in a form that can be copied and compared. It omits the timers, the revision,
// and what only [Proxy.ShouldYield] needs.
type ProxyState struct {
	Term, LeaderTerm                                uint64
	LastIndex, Committed, PendingIndex, RejoinIndex uint64
	IsSynced, IsSoloRecorded, IsSolo                bool
	AwaitsResponse                                  bool
}

// State returns the proxy's state.
func (p *Proxy) State() ProxyState {
	s := ProxyState{
		Term: p.term, LeaderTerm: p.leaderTerm, LastIndex: p.lastIndex, Committed: p.committed, RejoinIndex: p.rejoinIndex,
		IsSynced: p.leadConfirmed, IsSoloRecorded: p.soloRecorded, IsSolo: p.solo, AwaitsResponse: !p.sentAt.IsZero(),
	}
	if p.pendingIndex > p.committed {
		s.PendingIndex = p.pendingIndex
	}
	return s
}

// Restore gives a new proxy the state s. If isLate, all of its timeouts have passed at now, and otherwise none has.
// In both cases the proxy has no lease, and may leave solo mode.
func (p *Proxy) Restore(s ProxyState, revision uint64, now time.Time, isLate bool) {
	p.term, p.leaderTerm, p.revision = s.Term, s.LeaderTerm, revision
	p.lastIndex, p.committed, p.pendingIndex, p.rejoinIndex = s.LastIndex, s.Committed, s.PendingIndex, s.RejoinIndex
	p.leadConfirmed, p.soloRecorded, p.solo = s.IsSynced, s.IsSoloRecorded, s.IsSolo
	since := now
	if isLate {
		since = now.Add(-keepaliveInterval)
	}
	p.leaderSeenAt, p.pendingSince, p.lastResponse = now, since, since
	if s.AwaitsResponse {
		p.sentAt = since
	}
}

// Pending returns req as a request that the proxy has sent at now: its latest, or an earlier one.
func (p *Proxy) Pending(req Request, now time.Time, isLatest bool) PendingRequest {
	if isLatest {
		return PendingRequest{Request: req, seq: p.seq, sentAt: now}
	}
	return PendingRequest{Request: req, seq: p.seq - 1, sentAt: now}
}
