package witness_test

import (
	"time"

	"github.com/muster-edge/muster/p2p/witness"
)

// now is the only time. See [witness.Proxy.Restore] for how timeouts pass.
var now = time.Unix(1e9, 0)

// proxyState is the state of the product's proxy for one tiebreaker.
type proxyState struct {
	witness.ProxyState
	tiebreaker voterID
}

// timing is what a proxy's clock and its hint about the other master say during one step.
type timing struct{ isLate, isPeerCaughtUp bool }

func peerIsCaughtUp() bool { return true }
func peerIsBehind() bool   { return false }

// loadProxy returns a node's proxy. It always knows the current revision, which any response would tell it. With an older
// one, its requests could only be refused.
func loadProxy(s *state, id replicaID, t timing) *witness.Proxy {
	hint := peerIsBehind
	if t.isPeerCaughtUp {
		hint = peerIsCaughtUp
	}
	p := witness.NewProxy(witness.Log(id.log), id.machine.String(), hint)
	stored := s.replica(id).proxy
	p.Restore(stored.ProxyState, s.voteStates[stored.tiebreaker-w1].Revision, now, t.isLate)
	return p
}

// storeProxy saves a proxy's state, and passes its acknowledgement to Raft.
func (m *model) storeProxy(s *state, id replicaID, p *witness.Proxy) {
	r := s.replica(id)
	if next := p.State(); next != r.proxy.ProxyState {
		r.proxy = m.proxies.intern(proxyState{next, r.proxy.tiebreaker})
	}
	if p.IsLeader() {
		r.tiebreakerAck = max(r.tiebreakerAck, uint8(p.AckIndex()))
	}
	if r.tiebreakerAck <= r.committed.index {
		r.tiebreakerAck = 0
	}
}

func (m *model) startProxy(s *state, id replicaID, tiebreaker voterID) {
	s.replica(id).proxy = m.proxies.intern(proxyState{tiebreaker: tiebreaker})
	m.disconnect(s, id)
}

// informProxy tells a leader's proxy the last index and the commit index, if its tiebreaker is a voter, or was
// one before this step.
func (m *model) informProxy(s *state, id replicaID, before voters) {
	r := s.replica(id)
	current := s.configuration(id) & tiebreakers
	if current != 0 && (r.proxy == nil || !current.has(r.proxy.tiebreaker)) {
		r.tiebreakerAck = 0
		m.startProxy(s, id, current.first())
	}
	if m.broken == ruleProofNeedsVoter {
		current = tiebreakers
	}
	if r.proxy == nil {
		return
	}
	if !(before | current).has(r.proxy.tiebreaker) {
		if id.log == ledger { // etcd's proxy goes on with what it knows
			r.proxy, r.tiebreakerAck = nil, 0
			m.disconnect(s, id)
		}
		return
	}
	p := loadProxy(s, id, timing{})
	if p.ObserveLeader(now, uint64(r.term), uint64(r.committed.index)) {
		p.ObserveEntries(now, uint64(r.last.index))
	}
	m.storeProxy(s, id, p)
}

func (m *model) proxySteps(s *state, id replicaID) {
	r := s.replica(id)
	if r.role != leader || r.proxy == nil {
		return
	}
	m.poll(*s, id, timing{})
	m.poll(*s, id, timing{isLate: true})
	if r.proxy.IsSolo {
		m.poll(*s, id, timing{isPeerCaughtUp: true})
	}
	// etcd's proxy is a process of its own.
	if next := *s; id.log == etcd && spend(&next.left.restarts) {
		m.startProxy(&next, id, r.proxy.tiebreaker)
		m.informProxy(&next, id, 0)
		m.emit(next, m.tell("", "the proxy of %v restarts", id))
	}
}

// poll lets a proxy send its next request.
func (m *model) poll(s state, id replicaID, t timing) {
	p := loadProxy(&s, id, t)
	wasSolo := s.replica(id).proxy.IsSolo
	req, ok := p.Next(now)
	m.storeProxy(&s, id, p)
	told := m.tell("", "the proxy of %v runs", id)
	switch {
	case ok:
		m.send(s, id, req.Request, t, told)
	case wasSolo && !s.replica(id).proxy.IsSolo:
		m.emit(s, m.tell(told, ", and stops acknowledging new entries"))
	}
}

func (m *model) requestVote(s state, id replicaID, tiebreaker voterID, told story) {
	m.startProxy(&s, id, tiebreaker)
	req := loadProxy(&s, id, timing{}).Campaign(uint64(s.replica(id).term), false)
	m.send(s, id, req.Request, timing{}, told)
}

// receive passes a response to the proxy, which may send another request at once.
func (m *model) receive(s state, msg message, t timing, told story) {
	id := msg.from
	p := loadProxy(&s, id, timing{isLate: t.isLate})
	req, more := p.HandleResponse(now, p.Pending(msg.request, now, msg.isLatest), msg.response)
	m.storeProxy(&s, id, p)
	if s.replica(id).role == candidate {
		if !msg.response.Granted {
			return // a lost election only raises terms, which enables no step
		}
		m.becomeLeader(&s, id)
		told = m.tell(told, "; %v leads", id)
	}
	if more {
		m.send(s, id, req.Request, t, told)
	} else {
		m.emit(s, told)
	}
}
