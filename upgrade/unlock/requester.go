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
	// helloInterval is the time between two hellos. A link may come up at any time: after a power cut machines often wait for
	// their switch.
	helloInterval = 250 * time.Millisecond
	// requestTimeout is how long a neighbour has for the share, before another one is asked.
	requestTimeout = 500 * time.Millisecond
)

// requester is what a machine says until a neighbour gives its share back. It has no network: whoever runs it sends what
// next returns, and hands in what comes.
type requester struct {
	self     id
	key      *ecdh.PrivateKey // of this asking alone, so that nobody else can use an answer, nor can this machine later
	peers    []*candidate
	useLink  func(name string) bool // on which hellos are sent
	shareSum []byte
	sign     func(digest [32]byte) ([]byte, error) // nil: see who is there, and ask nobody

	nextHello time.Time // the next hello is due
	deadline  time.Time // until then somebody has time to answer an ask
	share     []byte    // the result
}

// candidate is a neighbour that may have answered.
type candidate struct {
	remote
	sealedShare []byte // the share, sealed to it

	nonce       []byte // nil before it answered
	revoked     []id   // whom it answers no more
	addr        netip.AddrPort
	respondedAt time.Time
	requests    int
	pending     bool // and has not answered yet
}

// packet goes to everybody on every link if it has no address.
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

// respondedIDs returns the IDs of who is there.
func (r *requester) respondedIDs() (ids []string) {
	for _, c := range r.peers {
		if c.nonce != nil {
			ids = append(ids, c.ID())
		}
	}
	return ids
}

// next returns what is to be sent now, and when it has to be called again, if nothing comes before. The error is the
// chip's.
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
		r.deadline = time.Now().Add(requestTimeout) // the chip took its time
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
		if r.sign != nil || c.nonce == nil { // an ask needs a fresh number
			targets = append(targets, c.remote)
		}
	}
	for to := range slices.Chunk(targets, maxPeers) {
		out = append(out, packet{data: r.message(kindHello, nil).encode(to...)})
	}
	return out
}

// pickPeer returns who was asked least of those that answered: a neighbour that cannot help must not keep the others from it.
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

// receive reads what came.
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
			r.deadline = time.Time{} // somebody else's turn
		}
	}
}
