package p2p

import (
	"math"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/token"
)

// credentials holds the tokens that this node proves to peers and that joining nodes must prove to it.
type credentials struct {
	mu             sync.Mutex
	networks       token.Networks
	keys           enrolmentKeys   // derived from networks
	bootstrapPeers map[peer.ID]int // attempt counter that selects the token; see tokenIndexFor
}

// enrolmentKeys are the keys of the current and previous tokens for one handshake.
type enrolmentKeys struct {
	epoch      uint64
	tokenIndex int       // 0 for the current token, n for the nth previous one
	current    *[32]byte // nil if this side has no token
	previous   [][32]byte
}

const (
	// previousTokenEpoch is the epoch of a peer that was admitted with a previous token.
	previousTokenEpoch = math.MaxUint64
	// userEpoch is the epoch of a user, who is admitted without a token.
	userEpoch = previousTokenEpoch - 1
)

// maxBootstrapPeers limits the tracked bootstrap peers. It is larger than any realistic configuration needs.
const maxBootstrapPeers = 64

func newCredentials(n token.Networks) *credentials {
	return &credentials{networks: n, keys: enrolmentKeysOf(n), bootstrapPeers: map[peer.ID]int{}}
}

func enrolmentKeysOf(n token.Networks) enrolmentKeys {
	if n.Current.IsZero() {
		return enrolmentKeys{} // a user's host
	}
	current := n.Current.EnrolmentKey()
	keys := enrolmentKeys{epoch: n.Epoch, current: &current}
	for _, previous := range n.Previous[:min(len(n.Previous), token.MaxPreviousNetworks)] {
		keys.previous = append(keys.previous, previous.EnrolmentKey())
	}
	return keys
}

// current returns the networks that were set last.
func (c *credentials) current() token.Networks {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.networks
}

// replace sets the networks and returns the old ones. If the current token changed, it also returns the bootstrap
// peers.
func (c *credentials) replace(n token.Networks) (before token.Networks, bootstrapped []peer.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before = c.networks
	c.networks, c.keys = n, enrolmentKeysOf(n)
	if before.Current.Equal(n.Current) {
		return before, nil
	}
	for p, attempt := range c.bootstrapPeers {
		// The peer's token is now one rotation older: index t becomes t+1. See tokenIndexFor.
		c.bootstrapPeers[p] = (2*tokenIndexFor(attempt) + 1) % (2 * max(1, len(c.keys.previous)))
		bootstrapped = append(bootstrapped, p)
	}
	return before, bootstrapped
}

func (c *credentials) addBootstrapPeer(p peer.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, known := c.bootstrapPeers[p]; !known && len(c.bootstrapPeers) < maxBootstrapPeers {
		c.bootstrapPeers[p] = 0
	}
}

// isBootstrapPeer reports whether p was added with addBootstrapPeer.
func (c *credentials) isBootstrapPeer(p peer.ID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, bootstrapped := c.bootstrapPeers[p]
	return bootstrapped
}

// tokenIndexFor returns the index of the token to use for a dial attempt. Even-numbered attempts use the current token
// (index 0), because the last refusal may have been unrelated to the token. Odd-numbered attempts cycle through the
// previous tokens.
func tokenIndexFor(attempt int) int {
	if attempt%2 == 0 {
		return 0
	}
	return (attempt + 1) / 2
}

// recordRefusal makes the next dial of a bootstrap peer use another token.
func (c *credentials) recordRefusal(by peer.ID, token int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if attempt, bootstrapped := c.bootstrapPeers[by]; bootstrapped && tokenIndexFor(attempt) == token && len(c.keys.previous) > 0 {
		c.bootstrapPeers[by] = (attempt + 1) % (2 * len(c.keys.previous))
	}
}

// keysFor returns the keys for a handshake. unknownPeer is the non-member being dialled, which may be a bootstrap peer
// that needs a previous token, or "" in all other cases.
func (c *credentials) keysFor(unknownPeer peer.ID) enrolmentKeys {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := tokenIndexFor(c.bootstrapPeers[unknownPeer]); n > 0 && n <= len(c.keys.previous) {
		return enrolmentKeys{epoch: previousTokenEpoch, tokenIndex: n, current: &c.keys.previous[n-1]}
	}
	return c.keys
}
