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
	// helloPause is the time between two hellos. A link may come up at any time: after a power cut machines often wait for
	// their switch.
	helloPause = 250 * time.Millisecond
	// patience is how long a neighbour has for the share, before another one is asked.
	patience = 500 * time.Millisecond
)

// asking is what a machine says until a neighbour gives its share back. It has no network: whoever runs it sends what
// next returns, and hands in what comes.
type asking struct {
	self       id
	key        *ecdh.PrivateKey // of this asking alone, so that nobody else can use an answer, nor can this machine later
	neighbours []*candidate
	links      func(name string) bool // on which hellos are sent
	shareSum   []byte
	sign       func(digest [32]byte) ([]byte, error) // nil: see who is there, and ask nobody

	greet time.Time // the next hello is due
	wait  time.Time // until then somebody has time to answer an ask
	share []byte    // the result
}

// candidate is a neighbour that may have answered.
type candidate struct {
	machine
	kept []byte // the share, sealed to it

	number   []byte // nil before it answered
	dropped  []id   // whom it answers no more
	at       netip.AddrPort
	answered time.Time
	asks     int
	asked    bool // and has not answered yet
}

// packet goes to everybody on every link if it has no address.
type packet struct {
	to   netip.AddrPort
	text []byte
}

func newAsking(self id, neighbours []*candidate, links func(string) bool) (*asking, error) {
	key, err := ecdh.X25519().GenerateKey(rand.Reader)
	return &asking{self: self, key: key, neighbours: neighbours, links: links}, err
}

func (a *asking) done() bool {
	if a.sign != nil {
		return a.share != nil
	}
	return len(a.answered()) == len(a.neighbours)
}

// answered returns the IDs of who is there.
func (a *asking) answered() (ids []string) {
	for _, c := range a.neighbours {
		if c.number != nil {
			ids = append(ids, c.ID())
		}
	}
	return ids
}

// next returns what is to be sent now, and when it has to be called again, if nothing comes before. The error is the
// chip's.
func (a *asking) next() (out []packet, wake time.Time, err error) {
	now := time.Now()
	if now.Before(a.wait) {
		return nil, a.wait, nil
	}
	if !now.Before(a.greet) {
		out, a.greet = a.hellos(), now.Add(helloPause)
	}
	if c := a.best(now); c != nil {
		text, err := a.ask(c)
		if err != nil {
			return nil, now, err
		}
		out = append(out, packet{c.at, text})
		a.wait = time.Now().Add(patience) // the chip took its time
		return out, a.wait, nil
	}
	return out, a.greet, nil
}

func (a *asking) message(kind kind, body []byte) message {
	return message{kind: kind, from: a.self, asking: [32]byte(a.key.PublicKey().Bytes()), body: body}
}

func (a *asking) hellos() (out []packet) {
	var greeted []machine
	for _, c := range a.neighbours {
		if a.sign != nil || c.number == nil { // an ask needs a fresh number
			greeted = append(greeted, c.machine)
		}
	}
	for to := range slices.Chunk(greeted, maxNeighbours) {
		out = append(out, packet{text: a.message(kindHello, nil).encode(to...)})
	}
	return out
}

// best returns who was asked least of those that answered: a neighbour that cannot help must not keep the others from it.
func (a *asking) best(now time.Time) *candidate {
	if a.sign == nil {
		return nil
	}
	var here []*candidate
	for _, c := range a.neighbours {
		if c.number != nil && now.Sub(c.answered) < numberAge {
			here = append(here, c)
		}
	}
	if here == nil {
		return nil
	}
	return slices.MinFunc(here, func(a, b *candidate) int { return cmp.Compare(a.asks, b.asks) })
}

func (a *asking) ask(c *candidate) ([]byte, error) {
	unsigned := slices.Concat(c.number, c.kept)
	signature, err := a.sign(a.message(kindAsk, unsigned).signed(c.id))
	if err != nil {
		return nil, err
	}
	c.asks++
	c.asked = true
	return a.message(kindAsk, append(unsigned, signature...)).encode(c.machine), nil
}

// take reads what came.
func (a *asking) take(text []byte, from netip.AddrPort) {
	m, ok := decode(text)
	if !ok || m.asking != [32]byte(a.key.PublicKey().Bytes()) {
		return
	}
	i := slices.IndexFunc(a.neighbours, func(c *candidate) bool { return c.id == m.from })
	if i < 0 || !m.isFor(a.self, a.neighbours[i].machine) {
		return
	}
	switch c := a.neighbours[i]; {
	case m.kind == kindNumber:
		c.number, c.at, c.answered = bytes.Clone(m.number()), from, time.Now()
		c.dropped = m.dropped()
	case m.kind == kindShare && c.asked:
		c.asked = false
		share, err := openShare(a.key, purpose(returned, a.self, c.id), m.body)
		if err == nil && bytes.Equal(sum(share), a.shareSum) {
			a.share = share
		} else {
			a.wait = time.Time{} // somebody else's turn
		}
	}
}
