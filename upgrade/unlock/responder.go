package unlock

import (
	"bytes"
	"crypto/ecdh"
	"slices"
	"time"
)

const (
	// nonceTTL is how long a number counts, at least; at most twice as long. A slow TPM needs a second to sign.
	nonceTTL = 30 * time.Second
	// minRequestInterval is how long a machine has to wait until another ask of its is looked at. Nobody honest asks sooner.
	minRequestInterval = 100 * time.Millisecond
	// logInterval keeps a machine that asks without an end from filling the log.
	logInterval = time.Minute
)

// responder says what this machine answers to a packet. It has no network.
//
// Whoever floods it gets little work out of it: a packet of a stranger costs two hashes. The work for an ask is done once
// in minRequestInterval for each machine that it knows.
type responder struct {
	self    id
	secrets secrets
	clients map[id]*client
	revoked []byte // IDs, one after the other

	nonces    [2][]byte // the one that is given out, and the one before
	nonceTime time.Time // when the first one was drawn
}

// client is a machine that may ask.
type client struct {
	remote
	lastServed  time.Time // for it, last
	lastRequest []byte    // that it was for
	lastReply   []byte
	lastLogged  time.Time // somebody was told that it was helped
}

func newResponder(self id, s secrets, known []remote) *responder {
	r := &responder{self: self, secrets: s, clients: map[id]*client{}}
	for _, m := range known {
		r.clients[m.id] = &client{remote: m}
	}
	return r
}

// respond returns nil for what deserves no reply. servedID is the ID of a machine that gets its share with it, if that is worth
// telling.
func (r *responder) respond(packet []byte) (reply []byte, servedID string) {
	m, ok := decode(packet)
	if !ok {
		return nil, ""
	}
	from := r.clients[m.from]
	if from == nil || !m.isFor(r.self, from.remote) {
		return nil, ""
	}
	switch m.kind {
	case kindHello:
		r.rotateNonce()
		return r.message(kindNonce, m, slices.Concat(r.nonces[0], r.revoked)).encode(from.remote), ""
	case kindRequest:
		// A packet that comes twice was copied by the network, or by somebody.
		if bytes.Equal(from.lastRequest, packet) {
			return from.lastReply, ""
		}
		if time.Since(from.lastServed) < minRequestInterval {
			return nil, ""
		}
		r.rotateNonce()
		from.lastServed = time.Now()
		if sealed := r.releaseShare(m, from.remote); sealed != nil {
			from.lastRequest = bytes.Clone(packet)
			from.lastReply = r.message(kindShare, m, sealed).encode(from.remote)
			if time.Since(from.lastLogged) >= logInterval {
				from.lastLogged = time.Now()
				servedID = from.ID()
			}
			return from.lastReply, servedID
		}
	}
	return nil, ""
}

func (r *responder) message(kind kind, to message, body []byte) message {
	return message{kind: kind, from: r.self, sessionKey: to.sessionKey, body: body}
}

// rotateNonce draws numbers that nobody could know before. Somebody who had a box for an hour, and its TPM sign whatever he
// liked, has no signature of the number that counts when he comes back without the box.
func (r *responder) rotateNonce() {
	switch age := time.Since(r.nonceTime); {
	case r.nonces[0] != nil && age < nonceTTL:
		return
	case age < 2*nonceTTL:
		r.nonces[1] = r.nonces[0]
	default:
		r.nonces[1] = nil
	}
	r.nonces[0], r.nonceTime = randomSecret(), time.Now()
}

// releaseShare returns the asker's share as only this asking of its can read it, or nil.
func (r *responder) releaseShare(m message, to remote) []byte {
	fresh := bytes.Equal(m.nonce(), r.nonces[0]) || bytes.Equal(m.nonce(), r.nonces[1])
	if !fresh || !to.verify(m.digest(r.self), m.signature()) {
		return nil
	}
	opened, err := openShare(r.secrets.seal, sealInfo(purposeStored, to.id, r.self), m.share())
	if err != nil {
		return nil
	}
	sessionKey, err := ecdh.X25519().NewPublicKey(m.sessionKey[:])
	if err != nil {
		return nil
	}
	sealed, err := sealShare(sessionKey, sealInfo(purposeReturned, to.id, r.self), opened)
	if err != nil {
		return nil // a key that nobody can have
	}
	return sealed
}
