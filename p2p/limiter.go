package p2p

import (
	"bufio"
	"errors"
	"sync"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/wire"
)

// Limiter bounds what a node does for others at a time: all of them together, and
// each, so that one that floods keeps nobody else from being served. Who that is, a
// peer or an address, is any value that can be compared.
type Limiter struct {
	all, each int

	mu   sync.Mutex
	busy int
	held map[any]int
}

// NewLimiter returns one for that many things at a time, and for so many of each.
func NewLimiter(all, each int) *Limiter {
	return &Limiter{all: all, each: each, held: map[any]int{}}
}

// Acquire returns false when too much is in hand already, for all or for that one.
func (l *Limiter) Acquire(of any) (release func(), ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.busy >= l.all || l.held[of] >= l.each {
		return nil, false
	}
	l.busy++
	l.held[of]++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.busy--
		if l.held[of]--; l.held[of] == 0 {
			delete(l.held, of)
		}
	}, true
}

// Held returns how much is in hand for one.
func (l *Limiter) Held(of any) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.held[of]
}

// MessageLimiter bounds what a node holds of messages that peers begin and never end, or that wait to be taken. Small
// ones have a limit through that of streams: so whoever takes all places for large ones keeps no ordinary question from
// being read.
type MessageLimiter struct{ large *Limiter }

const (
	smallMessage = 16 << 10
	// Large messages are rare: the founding of a site of fifty, a secret for hundreds of nodes.
	largeMessages       = 8
	largeMessagesOfPeer = 2
)

// NewMessageLimiter returns one for the messages of one package.
func NewMessageLimiter() MessageLimiter {
	return MessageLimiter{NewLimiter(largeMessages, largeMessagesOfPeer)}
}

var errUnfinished = errors.New("too many large messages are not at their end yet")

// Read reads the one message that a peer sends on a stream, of so many bytes at most. A large one has its place until
// take returns.
func (l MessageLimiter) Read(s network.Stream, most int, take func([]byte) error) error {
	in := bufio.NewReader(s)
	size, err := wire.ReadSize(in, most)
	if err != nil {
		return err
	}
	end, err := l.begin(s.Conn().RemotePeer(), size)
	if err != nil {
		return err
	}
	defer end()
	raw, err := wire.ReadRest(in, size)
	if err != nil {
		return err
	}
	return take(raw)
}

// begin takes a place for a message of that size in bytes. It is called before anything behind the size is read.
func (l MessageLimiter) begin(from peer.ID, size int) (end func(), err error) {
	if size <= smallMessage {
		return func() {}, nil
	}
	end, ok := l.large.Acquire(from)
	if !ok {
		return nil, errUnfinished
	}
	return end, nil
}
