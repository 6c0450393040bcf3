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
	maxTotal, maxPerKey int

	mu     sync.Mutex
	total  int
	perKey map[any]int
}

// NewLimiter returns one for that many things at a time, and for so many of each.
func NewLimiter(maxTotal, maxPerKey int) *Limiter {
	return &Limiter{maxTotal: maxTotal, maxPerKey: maxPerKey, perKey: map[any]int{}}
}

// Acquire returns false when too much is in hand already, for all or for that one.
func (l *Limiter) Acquire(key any) (release func(), ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.total >= l.maxTotal || l.perKey[key] >= l.maxPerKey {
		return nil, false
	}
	l.total++
	l.perKey[key]++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.total--
		if l.perKey[key]--; l.perKey[key] == 0 {
			delete(l.perKey, key)
		}
	}, true
}

// InUse returns how much is in hand for one.
func (l *Limiter) InUse(key any) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.perKey[key]
}

// MessageLimiter bounds what a node holds of messages that peers begin and never end, or that wait to be taken. Small
// ones have a limit through that of streams: so whoever takes all places for large ones keeps no ordinary question from
// being read.
type MessageLimiter struct{ large *Limiter }

const (
	maxSmallMessageSize = 16 << 10
	// Large messages are rare: the founding of a site of fifty, a secret for hundreds of nodes.
	maxLargeMessages        = 8
	maxLargeMessagesPerPeer = 2
)

// NewMessageLimiter returns one for the messages of one package.
func NewMessageLimiter() MessageLimiter {
	return MessageLimiter{NewLimiter(maxLargeMessages, maxLargeMessagesPerPeer)}
}

var errTooManyLargeMessages = errors.New("too many large messages are not at their end yet")

// Read reads the one message that a peer sends on a stream, of so many bytes at most. A large one has its place until
// take returns.
func (l MessageLimiter) Read(s network.Stream, limit int, handle func([]byte) error) error {
	in := bufio.NewReader(s)
	size, err := wire.ReadSize(in, limit)
	if err != nil {
		return err
	}
	release, err := l.acquire(s.Conn().RemotePeer(), size)
	if err != nil {
		return err
	}
	defer release()
	raw, err := wire.ReadBody(in, size)
	if err != nil {
		return err
	}
	return handle(raw)
}

// acquire takes a place for a message of that size in bytes. It is called before anything behind the size is read.
func (l MessageLimiter) acquire(from peer.ID, size int) (release func(), err error) {
	if size <= maxSmallMessageSize {
		return func() {}, nil
	}
	release, ok := l.large.Acquire(from)
	if !ok {
		return nil, errTooManyLargeMessages
	}
	return release, nil
}
