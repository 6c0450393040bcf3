package unlock

import (
	"bytes"
	"crypto/ecdh"
	"slices"
	"time"
)

const (
	// numberAge is how long a number counts, at least; at most twice as long. A slow TPM needs a second to sign.
	numberAge = 30 * time.Second
	// askPause is how long a machine has to wait until another ask of its is looked at. Nobody honest asks sooner.
	askPause = 100 * time.Millisecond
	// tellPause keeps a machine that asks without an end from filling the log.
	tellPause = time.Minute
)

// answerer says what this machine answers to a packet. It has no network.
//
// Whoever floods it gets little work out of it: a packet of a stranger costs two hashes. The work for an ask is done once
// in askPause for each machine that it knows.
type answerer struct {
	self    id
	secrets secrets
	askers  map[id]*asker
	dropped []byte // IDs, one after the other

	numbers [2][]byte // the one that is given out, and the one before
	since   time.Time // when the first one was drawn
}

// asker is a machine that may ask.
type asker struct {
	machine
	worked time.Time // for it, last
	ask    []byte    // that it was for
	reply  []byte
	told   time.Time // somebody was told that it was helped
}

func newAnswerer(self id, s secrets, known []machine) *answerer {
	a := &answerer{self: self, secrets: s, askers: map[id]*asker{}}
	for _, m := range known {
		a.askers[m.id] = &asker{machine: m}
	}
	return a
}

// answer returns nil for what deserves no reply. Helped is the ID of a machine that gets its share with it, if that is worth
// telling.
func (a *answerer) answer(packet []byte) (reply []byte, helped string) {
	m, ok := decode(packet)
	if !ok {
		return nil, ""
	}
	from := a.askers[m.from]
	if from == nil || !m.isFor(a.self, from.machine) {
		return nil, ""
	}
	switch m.kind {
	case kindHello:
		a.renew()
		return a.message(kindNumber, m, slices.Concat(a.numbers[0], a.dropped)).encode(from.machine), ""
	case kindAsk:
		// A packet that comes twice was copied by the network, or by somebody.
		if bytes.Equal(from.ask, packet) {
			return from.reply, ""
		}
		if time.Since(from.worked) < askPause {
			return nil, ""
		}
		a.renew()
		from.worked = time.Now()
		if sealed := a.give(m, from.machine); sealed != nil {
			from.ask = bytes.Clone(packet)
			from.reply = a.message(kindShare, m, sealed).encode(from.machine)
			if time.Since(from.told) >= tellPause {
				from.told = time.Now()
				helped = from.ID()
			}
			return from.reply, helped
		}
	}
	return nil, ""
}

func (a *answerer) message(kind kind, to message, body []byte) message {
	return message{kind: kind, from: a.self, asking: to.asking, body: body}
}

// renew draws numbers that nobody could know before. Somebody who had a box for an hour, and its TPM sign whatever he
// liked, has no signature of the number that counts when he comes back without the box.
func (a *answerer) renew() {
	switch age := time.Since(a.since); {
	case a.numbers[0] != nil && age < numberAge:
		return
	case age < 2*numberAge:
		a.numbers[1] = a.numbers[0]
	default:
		a.numbers[1] = nil
	}
	a.numbers[0], a.since = random(), time.Now()
}

// give returns the asker's share as only this asking of its can read it, or nil.
func (a *answerer) give(m message, to machine) []byte {
	fresh := bytes.Equal(m.number(), a.numbers[0]) || bytes.Equal(m.number(), a.numbers[1])
	if !fresh || !to.signed(m.signed(a.self), m.signature()) {
		return nil
	}
	opened, err := openShare(a.secrets.seal, purpose(kept, to.id, a.self), m.share())
	if err != nil {
		return nil
	}
	asking, err := ecdh.X25519().NewPublicKey(m.asking[:])
	if err != nil {
		return nil
	}
	sealed, err := sealShare(asking, purpose(returned, to.id, a.self), opened)
	if err != nil {
		return nil // a key that nobody can have
	}
	return sealed
}
