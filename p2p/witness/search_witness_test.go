package witness_test

import (
	"context"
	"os"
	"slices"

	"github.com/muster-edge/muster/p2p/witness"
)

// maxDelayed is the largest [budget.delays].
const maxDelayed = 2

// message is a request to a witness or, once it is served, the response.
type message struct {
	from     replicaID
	to       voterID
	request  witness.Request
	response witness.Response
	isServed bool
	// isSenderAlive means that the proxy that sent the request still runs, and isLatest that it has sent none since.
	isSenderAlive, isLatest bool
	isFromHungDisk          bool
}

// send sends a request. It arrives at once, or is delayed, or both. A message that is never delivered is lost.
func (m *model) send(s state, id replicaID, req witness.Request, t timing, told story) {
	m.updateDelayed(&s, func(earlier *message) { earlier.isLatest = earlier.isLatest && earlier.from != id })
	msg := message{
		from: id, to: s.replica(id).proxy.tiebreaker, request: req,
		isSenderAlive: true, isLatest: true, isFromHungDisk: s.hungDisks.has(id.machine),
	}
	if msg.isFromHungDisk && !m.passesWithHungDisk(req) {
		m.emit(s, m.tell(told, "; its %q waits for the disk in vain", req.Op))
		return
	}
	told = m.tell(told, "; it sends %q to %v", req.Op, msg.to)
	m.deliver(s, msg, t, told)
	if !spend(&s.left.delays) {
		return
	}
	m.emit(m.withDelayed(s, msg), m.tell(told, ", which is delayed"))
	duplicate := msg
	duplicate.isSenderAlive, duplicate.isLatest = false, false
	m.deliver(m.withDelayed(s, duplicate), msg, t, m.tell(told, " twice"))
}

// passesWithHungDisk reports whether the product's guard sends a request although no synced write succeeds.
func (m *model) passesWithHungDisk(req witness.Request) bool {
	passes, isKnown := m.guarded[req.Op]
	if !isKnown {
		guard := witness.DiskGuard{Witness: silentWitness{}, Sync: func() error { return os.ErrDeadlineExceeded }}
		_, err := guard.Do(context.Background(), req)
		passes = err == nil || m.broken == ruleSyncBeforeSolo
		m.guarded[req.Op] = passes
	}
	return passes
}

type silentWitness struct{}

func (silentWitness) Do(context.Context, witness.Request) (witness.Response, error) {
	return witness.Response{}, nil
}

// deliver lets the witness serve a request. The response arrives at once, or is delayed.
func (m *model) deliver(s state, msg message, t timing, told story) {
	msg.response = m.serve(&s, msg)
	msg.isServed = true
	told = m.tell(told, " (granted: %v)", msg.response.Granted)
	if !msg.isSenderAlive {
		m.emit(s, told)
		return
	}
	m.receive(s, msg, t, told)
	if spend(&s.left.delays) {
		m.emit(m.withDelayed(s, msg), m.tell(told, "; the response is delayed"))
	}
}

// serve applies a request with the product's state machine. The lease is never in the way, as if it had always just
// expired: no write may depend on a clock.
func (m *model) serve(s *state, msg message) witness.Response {
	before := s.voteStates[msg.to-w1]
	next, granted := applyWithout(m.broken, *before, msg.request, false)
	if next != *before {
		s.voteStates[msg.to-w1] = m.voteStates.intern(next)
	}
	if msg.isFromHungDisk && before.InSync == before.Masters && next.InSync != before.Masters {
		s.hasShrunkWhileHung = true
	}
	return witness.Response{Granted: granted, VoteState: next}
}

// createVoteState creates the state of a tiebreaker once it is recorded. The product does so just before, under a random
// name that nobody else knows until then.
func (m *model) createVoteState(s *state) {
	recorded := s.acknowledged[ledger].records
	if recorded.tiebreaker == 0 || s.voteStates[recorded.tiebreaker.first()-w1] != nil {
		return
	}
	pair := slices.Collect(recorded.pair.members())
	created := witness.NewVoteState([2]string{pair[0].String(), pair[1].String()})
	created.Revision = currentRevision
	s.voteStates[recorded.tiebreaker.first()-w1] = m.voteStates.intern(created)
}

func (m *model) witnessSteps(s *state) {
	for i, stored := range s.voteStates {
		if next := *s; stored != nil && spend(&next.left.lostVoteStates) {
			next.voteStates[i] = m.voteStates.intern(witness.VoteState{Revision: stored.Revision, Invalid: true})
			m.emit(next, m.tell("", "the witness loses the state of %v", w1+voterID(i)))
		}
	}
	for i, msg := range s.delayed {
		if msg == nil {
			continue
		}
		next := *s
		next.delayed[i] = nil
		for _, t := range []timing{{}, {isLate: true}} {
			if msg.isServed {
				m.receive(next, *msg, t, m.tell("", "%v gets the delayed response to %q", msg.from, msg.request.Op))
			} else {
				m.deliver(next, *msg, t, m.tell("", "%v gets the delayed %q of %v", msg.to, msg.request.Op, msg.from))
			}
		}
	}
}

func (m *model) withDelayed(s state, msg message) state {
	s.delayed[slices.Index(s.delayed[:], nil)] = m.messages.intern(msg)
	return s
}

// disconnect is called when a proxy ends. Its requests may still arrive, but nobody reads the responses.
func (m *model) disconnect(s *state, id replicaID) {
	m.updateDelayed(s, func(msg *message) {
		if msg.from == id {
			msg.isSenderAlive, msg.isLatest = false, false
		}
	})
}

func (m *model) updateDelayed(s *state, update func(*message)) {
	for i, msg := range s.delayed {
		if msg == nil {
			continue
		}
		next := *msg
		update(&next)
		switch {
		case next.isServed && !next.isSenderAlive:
			s.delayed[i] = nil
		case next != *msg:
			s.delayed[i] = m.messages.intern(next)
		}
	}
}
