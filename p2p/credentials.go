package p2p

import (
	"math"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/p2p/token"
)

// credentials are the tokens that this node goes by: what it proves to others, and what newcomers have to prove to it.
type credentials struct {
	mu             sync.Mutex
	networks       token.Networks
	keys           enrolmentKeys   // of networks
	bootstrapPeers map[peer.ID]int // attempts with another token than the present one and back; see Paths.Meet
}

// enrolmentKeys are what newcomers prove, by whichever token they have.
type enrolmentKeys struct {
	epoch      uint64
	tokenIndex int       // 0 for the present one, n for the nth before it
	current    *[32]byte // nil if this end holds none
	previous   [][32]byte
}

const (
	// previousTokenEpoch is that of whoever was asked with a former token.
	previousTokenEpoch = math.MaxUint64
	// userEpoch is that of an operator, whom no token lets in.
	userEpoch = previousTokenEpoch - 1
)

// maxBootstrapPeers is more than anybody configures.
const maxBootstrapPeers = 64

func newCredentials(n token.Networks) *credentials {
	return &credentials{networks: n, keys: enrolmentKeysOf(n), bootstrapPeers: map[peer.ID]int{}}
}

func enrolmentKeysOf(n token.Networks) enrolmentKeys {
	if n.Current.IsZero() {
		return enrolmentKeys{} // an operator's
	}
	current := n.Current.EnrolmentKey()
	keys := enrolmentKeys{epoch: n.Epoch, current: &current}
	for _, previous := range n.Previous[:min(len(n.Previous), token.MaxPreviousNetworks)] {
		keys.previous = append(keys.previous, previous.EnrolmentKey())
	}
	return keys
}

// current returns what the last replace was given.
func (c *credentials) current() token.Networks {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.networks
}

// replace returns what was there before and, if the present token is another now, who was met.
func (c *credentials) replace(n token.Networks) (before token.Networks, bootstrapped []peer.ID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before = c.networks
	c.networks, c.keys = n, enrolmentKeysOf(n)
	if before.Current.Equal(n.Current) {
		return before, nil
	}
	for p, attempt := range c.bootstrapPeers {
		// its token is one rotation older now: number t has become t+1, see tokenIndexFor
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

// isBootstrapPeer tells whether meet was given a peer.
func (c *credentials) isBootstrapPeer(p peer.ID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, bootstrapped := c.bootstrapPeers[p]
	return bootstrapped
}

// tokenIndexFor returns which token an attempt is made with: the present one (0) each second
// time, as a refusal may have had another reason, and in between the former ones.
func tokenIndexFor(attempt int) int {
	if attempt%2 == 0 {
		return 0
	}
	return (attempt + 1) / 2
}

// recordRefusal has a meeting asked with another token the next time.
func (c *credentials) recordRefusal(by peer.ID, token int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if attempt, bootstrapped := c.bootstrapPeers[by]; bootstrapped && tokenIndexFor(attempt) == token && len(c.keys.previous) > 0 {
		c.bootstrapPeers[by] = (attempt + 1) % (2 * len(c.keys.previous))
	}
}

// keysFor returns what to prove to others, and what they have to. A stranger that this
// node dials may be one of its meetings; "" is for everybody else.
func (c *credentials) keysFor(unknownPeer peer.ID) enrolmentKeys {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := tokenIndexFor(c.bootstrapPeers[unknownPeer]); n > 0 && n <= len(c.keys.previous) {
		return enrolmentKeys{epoch: previousTokenEpoch, tokenIndex: n, current: &c.keys.previous[n-1]}
	}
	return c.keys
}
