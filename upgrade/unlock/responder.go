package unlock

import (
	"bytes"
	"crypto/ecdh"
	"slices"
	"time"
)

const (
	// nonceTTL is the minimum lifetime of a nonce; the maximum is twice that. A slow TPM takes a second to sign.
	nonceTTL = 30 * time.Second
	// minRequestInterval rate-limits the requests of each client. Legitimate clients are slower.
	minRequestInterval = 100 * time.Millisecond
	// logInterval rate-limits the log messages about each client.
	logInterval = time.Minute
)

// responder is the state machine that answers packets. It does no I/O.
//
// It resists floods: an unauthenticated packet costs two hashes, and each client's requests are processed at most once
// per minRequestInterval.
type responder struct {
	self    id
	secrets secrets
	clients map[id]*client
	revoked []byte // concatenated IDs

	nonces    [2][]byte // current and previous
	nonceTime time.Time // when the current nonce was generated
}

// client is a machine that may request its share.
type client struct {
	remote
	lastServed  time.Time // when its last request was processed
	lastRequest []byte    // the request that lastReply answers
	lastReply   []byte
	lastLogged  time.Time
}

func newResponder(self id, s secrets, known []remote) *responder {
	r := &responder{self: self, secrets: s, clients: map[id]*client{}}
	for _, m := range known {
		r.clients[m.id] = &client{remote: m}
	}
	return r
}

// respond returns the reply to a packet, or nil. servedID is the client's ID if the reply releases a share and should
// be logged.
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
		// Answer a duplicate or replayed packet from the cache.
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

// rotateNonce replaces an expired nonce with an unpredictable one. An attacker with temporary access to a machine's TPM
// therefore cannot obtain signatures for later use.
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

// releaseShare returns the requester's share, sealed to its session key, or nil if the request is invalid.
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
		return nil // invalid session key
	}
	return sealed
}
