package unlock

import (
	"bytes"
	"cmp"
	"crypto/ecdh"
	"crypto/rand"
	"net/netip"
	"slices"
	"time"
)

const (
	// helloInterval is the time between hellos. A link may come up at any time: after a power failure, machines often
	// boot faster than their switch.
	helloInterval = 250 * time.Millisecond
	// requestTimeout is how long to wait for a share before trying another peer.
	requestTimeout = 500 * time.Millisecond
)

// requester is the state machine of a locked machine. It does no I/O: the caller sends the packets that next returns,
// and passes incoming ones to receive.
type requester struct {
	self     id
	key      *ecdh.PrivateKey // ephemeral, so that responses are useless to others and later
	peers    []*candidate
	useLink  func(name string) bool // selects the interfaces for hellos
	shareSum []byte
	sign     func(digest [32]byte) ([]byte, error) // nil for discovery only

	nextHello time.Time
	deadline  time.Time // of the pending request
	share     []byte    // the result
}

// candidate is the requester's state for one peer.
type candidate struct {
	remote
	sealedShare []byte // the share, sealed to the peer

	nonce       []byte // nil until the peer responds
	revoked     []id   // machines that the peer has revoked
	addr        netip.AddrPort
	respondedAt time.Time
	requests    int
	pending     bool // a request is unanswered
}

// packet is an outgoing message. Without an address, it is multicast on every link.
type packet struct {
	to   netip.AddrPort
	data []byte
}

func newRequester(self id, peers []*candidate, links func(string) bool) (*requester, error) {
	key, err := ecdh.X25519().GenerateKey(rand.Reader)
	return &requester{self: self, key: key, peers: peers, useLink: links}, err
}

func (r *requester) done() bool {
	if r.sign != nil {
		return r.share != nil
	}
	return len(r.respondedIDs()) == len(r.peers)
}

// respondedIDs returns the IDs of the peers that have responded.
func (r *requester) respondedIDs() (ids []string) {
	for _, c := range r.peers {
		if c.nonce != nil {
			ids = append(ids, c.ID())
		}
	}
	return ids
}

// next returns the packets to send now, and the time at which to call it again if nothing arrives. Errors come from the
// TPM.
func (r *requester) next() (out []packet, wake time.Time, err error) {
	now := time.Now()
	if now.Before(r.deadline) {
		return nil, r.deadline, nil
	}
	if !now.Before(r.nextHello) {
		out, r.nextHello = r.hellos(), now.Add(helloInterval)
	}
	if c := r.pickPeer(now); c != nil {
		text, err := r.request(c)
		if err != nil {
			return nil, now, err
		}
		out = append(out, packet{c.addr, text})
		r.deadline = time.Now().Add(requestTimeout) // signing may have been slow
		return out, r.deadline, nil
	}
	return out, r.nextHello, nil
}

func (r *requester) message(kind kind, body []byte) message {
	return message{kind: kind, from: r.self, sessionKey: [32]byte(r.key.PublicKey().Bytes()), body: body}
}

func (r *requester) hellos() (out []packet) {
	var targets []remote
	for _, c := range r.peers {
		if r.sign != nil || c.nonce == nil { // a request needs a fresh nonce
			targets = append(targets, c.remote)
		}
	}
	for to := range slices.Chunk(targets, maxPeers) {
		out = append(out, packet{data: r.message(kindHello, nil).encode(to...)})
	}
	return out
}

// pickPeer returns the responsive peer with the fewest requests, so that a broken peer cannot starve the others.
func (r *requester) pickPeer(now time.Time) *candidate {
	if r.sign == nil {
		return nil
	}
	var responsive []*candidate
	for _, c := range r.peers {
		if c.nonce != nil && now.Sub(c.respondedAt) < nonceTTL {
			responsive = append(responsive, c)
		}
	}
	if responsive == nil {
		return nil
	}
	return slices.MinFunc(responsive, func(a, b *candidate) int { return cmp.Compare(a.requests, b.requests) })
}

func (r *requester) request(c *candidate) ([]byte, error) {
	unsigned := slices.Concat(c.nonce, c.sealedShare)
	signature, err := r.sign(r.message(kindRequest, unsigned).digest(c.id))
	if err != nil {
		return nil, err
	}
	c.requests++
	c.pending = true
	return r.message(kindRequest, append(unsigned, signature...)).encode(c.remote), nil
}

// receive processes an incoming packet.
func (r *requester) receive(text []byte, from netip.AddrPort) {
	m, ok := decode(text)
	if !ok || m.sessionKey != [32]byte(r.key.PublicKey().Bytes()) {
		return
	}
	i := slices.IndexFunc(r.peers, func(c *candidate) bool { return c.id == m.from })
	if i < 0 || !m.isFor(r.self, r.peers[i].remote) {
		return
	}
	switch c := r.peers[i]; {
	case m.kind == kindNonce:
		c.nonce, c.addr, c.respondedAt = bytes.Clone(m.nonce()), from, time.Now()
		c.revoked = m.revoked()
	case m.kind == kindShare && c.pending:
		c.pending = false
		share, err := openShare(r.key, sealInfo(purposeReturned, r.self, c.id), m.body)
		if err == nil && bytes.Equal(fingerprint(share), r.shareSum) {
			r.share = share
		} else {
			r.deadline = time.Time{} // try another peer immediately
		}
	}
}
