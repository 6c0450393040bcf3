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

func (a *requester) done() bool {
	if a.sign != nil {
		return a.share != nil
	}
	return len(a.respondedIDs()) == len(a.peers)
}

// respondedIDs returns the IDs of who is there.
func (a *requester) respondedIDs() (ids []string) {
	for _, c := range a.peers {
		if c.nonce != nil {
			ids = append(ids, c.ID())
		}
	}
	return ids
}

// next returns what is to be sent now, and when it has to be called again, if nothing comes before. The error is the
// chip's.
func (a *requester) next() (out []packet, wake time.Time, err error) {
	now := time.Now()
	if now.Before(a.deadline) {
		return nil, a.deadline, nil
	}
	if !now.Before(a.nextHello) {
		out, a.nextHello = a.hellos(), now.Add(helloInterval)
	}
	if c := a.pickPeer(now); c != nil {
		text, err := a.request(c)
		if err != nil {
			return nil, now, err
		}
		out = append(out, packet{c.addr, text})
		a.deadline = time.Now().Add(requestTimeout) // the chip took its time
		return out, a.deadline, nil
	}
	return out, a.nextHello, nil
}

func (a *requester) message(kind kind, body []byte) message {
	return message{kind: kind, from: a.self, sessionKey: [32]byte(a.key.PublicKey().Bytes()), body: body}
}

func (a *requester) hellos() (out []packet) {
	var targets []remote
	for _, c := range a.peers {
		if a.sign != nil || c.nonce == nil { // an ask needs a fresh number
			targets = append(targets, c.remote)
		}
	}
	for to := range slices.Chunk(targets, maxPeers) {
		out = append(out, packet{data: a.message(kindHello, nil).encode(to...)})
	}
	return out
}

// pickPeer returns who was asked least of those that answered: a neighbour that cannot help must not keep the others from it.
func (a *requester) pickPeer(now time.Time) *candidate {
	if a.sign == nil {
		return nil
	}
	var responsive []*candidate
	for _, c := range a.peers {
		if c.nonce != nil && now.Sub(c.respondedAt) < nonceTTL {
			responsive = append(responsive, c)
		}
	}
	if responsive == nil {
		return nil
	}
	return slices.MinFunc(responsive, func(a, b *candidate) int { return cmp.Compare(a.requests, b.requests) })
}

func (a *requester) request(c *candidate) ([]byte, error) {
	unsigned := slices.Concat(c.nonce, c.sealedShare)
	signature, err := a.sign(a.message(kindRequest, unsigned).digest(c.id))
	if err != nil {
		return nil, err
	}
	c.requests++
	c.pending = true
	return a.message(kindRequest, append(unsigned, signature...)).encode(c.remote), nil
}

// receive reads what came.
func (a *requester) receive(text []byte, from netip.AddrPort) {
	m, ok := decode(text)
	if !ok || m.sessionKey != [32]byte(a.key.PublicKey().Bytes()) {
		return
	}
	i := slices.IndexFunc(a.peers, func(c *candidate) bool { return c.id == m.from })
	if i < 0 || !m.isFor(a.self, a.peers[i].remote) {
		return
	}
	switch c := a.peers[i]; {
	case m.kind == kindNonce:
		c.nonce, c.addr, c.respondedAt = bytes.Clone(m.nonce()), from, time.Now()
		c.revoked = m.revoked()
	case m.kind == kindShare && c.pending:
		c.pending = false
		share, err := openShare(a.key, sealInfo(purposeReturned, a.self, c.id), m.body)
		if err == nil && bytes.Equal(fingerprint(share), a.shareSum) {
			a.share = share
		} else {
			a.deadline = time.Time{} // somebody else's turn
		}
	}
}
